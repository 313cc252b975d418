"""What the devices of a worker would share of a user's code, as the trial of a study finds it."""

import pytest

from coordinator.launch.describe import measure_for_workers
from protocol.experiment.files.toml_file import load
from tests.support.runs import SMALL

pytestmark = pytest.mark.processes

HEAD = "import numpy as np\nimport torch\nimport hearsay\n"
MODEL = "\ndef model():\n    {}\n    return torch.nn.Linear(16, 10)\n"

ORDINARY = """\
import enum, logging, math, random, re, typing
from abc import ABC, abstractmethod
from collections import namedtuple
from dataclasses import dataclass, field
from functools import partial
from math import sqrt
from pathlib import Path
from random import gauss
from numpy import concatenate
from numpy.random import normal
from scipy.stats import norm
from torch import nn, tanh
from torch.nn.functional import relu
import helper

LOG, HERE, WORD = logging.getLogger(__name__), Path(__file__).parent, re.compile("a")
Shape, Maybe, Pair = tuple[int, ...], typing.Optional[int], namedtuple("Pair", "a b")
WIDTHS, NAMES, KINDS = (16, (8, 4)), frozenset("ab"), {"relu": nn.ReLU, nn.Tanh: np.tanh}
GLOBAL, MEAN, LOSS = torch.manual_seed(0), torch.zeros(3), nn.CrossEntropyLoss()
DEVICE, CALLS, ROOT = torch.device("cpu"), [], partial(pow, exp=0.5)

class Kind(enum.Enum):
    A = 1

@dataclass(slots=True)
class Options:
    width: int = 3
    layer: type = nn.ReLU
    sizes: list = field(default_factory=list)

type Size = int | Missing
OPTIONS, NOISE = Options(), norm(0, 2)

class Base(nn.Module, ABC):
    @abstractmethod
    def size(self) -> Missing: ...

    @property
    def wide(self):
        return super().training

    @torch.no_grad()
    def reset(self, to: Missing = None): ...
"""
LAZY_DATA = """
class Items(torch.utils.data.Dataset):
    num_reads = 0

    def __len__(self):
        return 200

    def __getitem__(self, row):
        {}
        return torch.full((16,), float(row)), row % 10

def data():
    return hearsay.Dataset(Items())
"""
ARRAYS = "\ndef data():\n    return hearsay.Dataset(np.random.rand(200, 16), np.arange(200) % 10)\n"

CASES = {
    "ordinary code": (ORDINARY + ARRAYS, "CALLS.append(1)", ""),
    "a large array": ("TABLE = np.ones(10**5)", "pass", "the variable TABLE of lab.py"),
    "a long list": ("ROWS = list(range(2000))", "pass", "the variable ROWS of lab.py"),
    "an iterator": ("class A:\n    steps = iter(range(9))", "pass", "the variable A of lab.py"),
    "a counter": ("import itertools\nsteps = itertools.count()", "pass", "the variable steps of lab.py"),
    "a cache": ("import functools\n@functools.cache\ndef f(): ...", "pass", "the variable f of lab.py"),
    "a library's object": ("import io\nS = {'a': io.StringIO()}", "pass", "the variable S of lab.py"),
    "an instance in a set": ("class A: ...\nS = {A()}", "pass", "the variable S of lab.py"),
    "two views": ("A = np.zeros(4)\nB = A[:2]", "pass", "the variable B of lab.py"),
    "a global of later rounds": ("def f():\n    global N\n    N = 1", "pass", "the variable N of lab.py"),
    "a new attribute": ("import helper", "setattr(helper, 'n', 1)", "the variable n of helper.py"),
    "an attribute of later rounds": (
        "def f(): ...\ndef g():\n    f.n = 1",
        "pass",
        "the variable f.n of lab.py",
    ),
    "a default of a dataclass": (
        "import dataclasses\n@dataclasses.dataclass\nclass A:\n    mean: object = torch.zeros(3)",
        "pass",
        "the variable A of lab.py",
    ),
    "an instance in a module": (
        "class A: ...\nONE = A()\nNET = torch.nn.ReLU()\nNET.one = ONE",
        "pass",
        "the variable NET of lab.py",
    ),
    "an array from a call": ("X = None", "global X; X = np.ones(10**5)", "the variable X of lab.py"),
    "a generator from a call": (
        "RNG = None",
        "global RNG; RNG = torch.Generator()",
        "the random generator in the variable RNG of lab.py",
    ),
    "a late import": ("", "import helper", "the variables of helper.py, which a function imports"),
    "a module on the path": (
        "import os, sys\nsys.path.append(os.path.dirname(__file__) + '/lib')\nimport far",
        "pass",
        "the variables of the module far",
    ),
    "items on demand": (LAZY_DATA.format("pass"), "pass", ""),
    "items that are counted": (
        LAZY_DATA.format("self.num_reads += 1"),
        "pass",
        "the data set of lab:data, whose state or items change when it is read",
    ),
}


@pytest.mark.parametrize("case", CASES)
def test_shared_state(tmp_path, case):
    code, statement, shared = CASES[case]
    (tmp_path / "lib").mkdir()
    for name in ("helper.py", "lib/far.py"):
        (tmp_path / name).write_text("STATE = [0]\n")
    (tmp_path / "lab.py").write_text(HEAD + code + MODEL.format(statement))
    text = SMALL.replace('kind = "mlp"\nhidden = [16]', 'kind = "lab:model"')
    if "def data" in code:
        text = text.replace('kind = "synthetic"\nnum_samples = 400\nnum_features = 16', 'kind = "lab:data"')
    (tmp_path / "lab.toml").write_text(text)
    trial = measure_for_workers(load(tmp_path / "lab.toml"))
    assert trial.shared == shared
    assert trial.sizes.num_parameters == 170
