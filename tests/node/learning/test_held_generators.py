"""Random generators in users' modules, from which the devices of a worker would draw the same numbers."""

import sys

import pytest
import torch

from node.learning.global_state.module_variables import copy_variables, find_variables, users_modules
from node.learning.global_state.object_state import held_generator
from protocol.components.imports import import_file
from tests.support.runs import SMALL

HEAD = "import functools, logging, random\nimport numpy as np\nimport torch\nfrom scipy import stats\n"
HOLDERS = [
    "X = np.random.default_rng()",
    "X = np.random.RandomState(1)",
    "X = np.random.PCG64()",
    "X = random.Random()",
    "X = torch.Generator()",
    "X = stats.norm()\nX.random_state = 3",
    "X = stats.multivariate_normal([0, 0], seed=3)",
    "X = np.random.default_rng().normal",
    "X = random.Random().random",
    "X = {'a': [(torch.Generator(),)]}",
    "X = [random.Random() for _ in range(1001)]",
    "X = np.array([random.Random()])",
    "X = functools.partial(torch.randn, generator=torch.Generator())",
    "X = (lambda rng: lambda: rng.random())(random.Random())",
    "X = (rng.random() for rng in [random.Random()])",
    "X = torch.nn.ReLU()\nX.rng = random.Random()",
    "def X(rng=random.Random()): ...",
    "@torch.no_grad()\ndef X(*, rng=random.Random()): ...",
    "class X:\n    rng = random.Random()",
    "class X:\n    @staticmethod\n    def draw(rng=random.Random()): ...",
    "class X:\n    def __init__(self, rng=random.Random()): ...",
    "class Noise:\n    def __init__(self):\n        self.rng = random.Random()\nX = Noise()",
]
HARMLESS = [
    "from numpy.random import Generator, default_rng, normal\nfrom random import Random, gauss",
    "from scipy.stats import norm\nX = norm(0, 2)",
    "from tempfile import mkdtemp\nfrom torch import randn\nX = logging.getLogger()",
    "X = torch.manual_seed(0)",
    "X = random.SystemRandom()",
    "X = np.random.default_rng(0).normal(size=3)",
    "class X:\n    def __init__(self):\n        self.rng = np.random.default_rng()",
]
NOISY = """\
import numpy as np
import hearsay

rng = np.random.default_rng()


class Noisy(hearsay.Method):
    def update_(self, x, answers, step):
        answers.mix_(x, step.size)
        x += 1e-3 * rng.normal()
"""


@pytest.fixture
def import_code(tmp_path, monkeypatch):
    """Return a function that imports code as the only file of a user."""
    for module in users_modules():
        monkeypatch.delitem(sys.modules, module.__name__)

    def import_code(code):
        (tmp_path / "lab.py").write_text(HEAD + code)
        with torch.random.fork_rng():
            return import_file(tmp_path / "lab.py")

    yield import_code
    for module in users_modules():
        del sys.modules[module.__name__]


@pytest.mark.parametrize("code", HOLDERS)
def test_generator_is_found(import_code, code):
    import_code(code)
    assert held_generator() == "the random generator in the variable X of lab.py"


def test_generator_of_a_helper_module(import_code, tmp_path):
    (tmp_path / "helper.py").write_text("import random\nRNG = random.Random()\n")
    import_code("import helper")
    assert held_generator() == "the random generator in the variable RNG of helper.py"


@pytest.mark.parametrize("code", HARMLESS)
def test_no_false_alarm(import_code, code):
    import_code(code)
    assert held_generator() == ""


def test_worker_does_not_copy_a_global_generator(import_code):
    """A copy would miss the seed of each device."""
    module = import_code("X = torch.manual_seed(0)")
    _, variables = copy_variables(find_variables([]))[id(vars(module))]
    assert variables["X"] is torch.default_generator


@pytest.mark.processes
def test_study_keeps_processes_and_chosen_workers_warn(commands, tmp_path, monkeypatch):
    monkeypatch.setenv("SLURM_CPUS_PER_TASK", "1")  # one worker, on any host
    (tmp_path / "noisy.py").write_text(NOISY)
    file = tmp_path / "small.toml"
    file.write_text(SMALL.replace("rounds = 6", "rounds = 1"))
    shared = "share the random generator in the variable rng of noisy.py"

    def output(name, *arguments):
        method = ("--set", "aggregation.method=noisy:Noisy")
        done = commands.run(*arguments, *method, "--out", tmp_path / name)
        assert done.returncode == 0, done.stderr
        return " ".join((done.stdout + done.stderr).split())

    unchosen = output("processes", "sweep", file, "seed=1")
    assert f"each device gets a process, since those of a worker would {shared}" in unchosen
    assert "may draw the same numbers" not in unchosen
    workers = ("--set", "resources.devices_per_process=2")
    assert f"{shared}, and may draw the same numbers" in output("sweep", "sweep", file, "seed=1", *workers)
    assert f"{shared}, and may draw the same numbers" in output("run", "run", file, *workers)
