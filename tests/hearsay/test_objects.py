"""Objects as arguments of the Python API: copies, identity, samples, and what never executes them."""

import json
import os
import runpy
import shutil
import signal
import sys
import tempfile
import threading
from annotationlib import ForwardRef
from copy import deepcopy
from pathlib import Path
from typing import get_type_hints

import numpy as np
import pytest
import torch
from torch import nn

import hearsay
from coordinator.launch.launcher import ExternalLauncher, LocalLauncher, require_zmq
from hearsay.objects.lending import Objects
from hearsay.testing import check_mixing_rule
from protocol.components.loader import call, check_options, explain_custom_error, load
from protocol.components.objects import LENT, PYTHON, read_header, snapshots
from protocol.experiment.files.toml_file import is_same, with_values
from tests.support import ROOT
from tests.support.pages import below, get_json
from tests.support.runs import RUN_WALL_S, end_session, wait_until

SECRET = b"confidential"
SAMPLES = """
import dataclasses, enum, functools, types, hearsay, numpy as np, pandas as pd, torch
from torch import nn
x = np.frombuffer(b"confidential" * 32, np.uint8).reshape(32, 12).copy()
y = np.arange(32) % 2
texts = [f"confidential {k}" for k in range(32)]
"""


def cell(source, scope=None):
    """Return the variable `part` of code that runs as in a notebook."""
    scope = {} if scope is None else scope
    scope["__name__"] = "__main__"
    exec(SAMPLES + source, scope)  # noqa: S102
    return scope["part"]


def file_name(part, key="model.kind"):
    with Objects.open() as objects:
        return Path(objects.name(part, key)).name


@pytest.fixture
def stored(tmp_path):
    """Return a function that keeps an object as a run folder does, and forgets all else of it."""

    def store(part, key="model.kind"):
        with Objects.open() as objects:
            file, _, name = objects.name(part, key).rpartition(":")
            copy = Path(shutil.copy(file, tmp_path))
        snapshots.pop(copy.name, None)
        return copy, f"{copy}:{name}"

    return store


@pytest.mark.parametrize("name", ["quickstart", "asynchronous", "../examples/har", "../examples/lab/channel"])
def test_experiment_stands_for_its_file(name):
    experiment = hearsay.load_experiment(file := ROOT / f"experiments/{name}.toml")
    assert hearsay.load_experiment(experiment) == experiment
    changes = {"device.cpu_hz": 1e8, "seed": 7}
    assert hearsay.load_experiment(experiment, changes) == hearsay.load_experiment(file, changes)


def test_dict_stands_for_a_file(write, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "edges.txt").write_text("0 1\n")
    settings = {"devices": np.int64(2), "graph": {"file": "edges.txt"}, "graph.kind": "edges"}
    file = write('devices = 2\n[graph]\nkind = "edges"\nfile = "edges.txt"')
    experiment = hearsay.load_experiment(settings)
    assert experiment == hearsay.load_experiment(file) == hearsay.load_experiment(experiment.model_dump())
    assert hearsay.load_experiment(experiment, {"radio.snr_db": 3}).radio.snr == "given"
    staged = {"stage": [{"name": "one", "model": {"kind": nn.Linear(2, 2)}}]}
    assert hearsay.load_experiment(staged, {"stage": "one"}).model.kind.endswith(".object:Linear")


@pytest.mark.parametrize(
    ("file", "arguments", "error"),
    [
        (nn.Linear(2, 2), {}, "file: got Linear; give the path of an experiment file, a dict"),
        ({"devices": 0}, {}, "experiment: devices = 0"),
        ({"graph": {"kind": "ring"}, "graph.kind": "star"}, {}, "graph.kind: is given twice"),
        ({}, {"settings": ["seed=1"]}, "settings: expected a dict"),
        ({}, {"data": (np.ones(3), np.ones(3))}, r"data: got tuple; give a hearsay.Dataset\(x, y\)"),
        ({}, {"data": torch.ones(3, 2)}, "data: got Tensor; give"),
        ({}, {"data": torch.utils.data.DataLoader([1])}, "data: got DataLoader; give"),
        ({}, {"model": nn.Linear(2, 2).state_dict()}, "model: got OrderedDict; give a torch.nn.Module"),
        ({}, {"task": nn.CrossEntropyLoss()}, "task: got CrossEntropyLoss; give a hearsay.Task"),
        (
            {"training.optimiser": torch.optim.SGD([torch.ones(1)])},
            {},
            "training.optimiser: got SGD; give a f",
        ),
        ({}, {"model": lambda lock=threading.Lock(): 1}, "model: lambda cannot be serialised .*lock"),  # noqa: B008
        ({}, {"data": hearsay.Dataset(k for k in [1])}, "data: Dataset cannot be serialised .*generator"),
    ],
)
def test_refused_arguments(file, arguments, error):
    with pytest.raises(hearsay.BadInput, match=f"^{error}[^\n]*$"):
        hearsay.load_experiment(file, **arguments)


def test_module_is_copied_with_its_weights(stored):
    module = nn.Sequential(nn.utils.parametrizations.weight_norm(nn.Linear(3, 3)), nn.BatchNorm1d(3)).eval()
    module.extend([nn.Linear(3, 3), nn.Linear(3, 3).requires_grad_(False)])
    module[3].weight = module[2].weight
    module.register_buffer("half_precision", torch.rand(2).bfloat16())
    for part in (module, lambda: module):
        name = stored(part)[1]
        one, other = (call("model.kind", name, {"num_classes": 3}, {}) for _ in range(2))
        torch.testing.assert_close(one.state_dict(), module.state_dict(), rtol=0, atol=0)
        assert (one[3].weight is one[2].weight, one[3].bias.requires_grad, one[1].training) == (
            True,
            False,
            False,
        )
        assert one[2].weight.data_ptr() not in (other[2].weight.data_ptr(), module[2].weight.data_ptr())


def test_users_class_stays_as_it_is(stored):
    module = cell("class Net(nn.Module):\n def forward(self): return x.sum()\npart = Net()")
    forward = type(module).forward
    call("model.kind", stored(module)[1], {}, {})
    assert type(module).forward is forward


def test_views_and_mapped_files_are_not_copied_whole(tmp_path):
    mapped = np.lib.format.open_memmap(tmp_path / "x.npy", "w+", np.float32, (100_000,))
    mapped[7] = 3
    with Objects.open() as objects:
        name = objects.name(hearsay.Dataset(mapped, torch.ones(100_000)[:2]), "data.kind")
        assert len(snapshots[Path(name).name.partition(":")[0]].complete) < 2000
        assert call("data.kind", name, {}, {}).x[7] == 3


@pytest.mark.parametrize(
    ("key", "source"),
    [
        ("data.kind", "part = hearsay.Dataset(texts[:2], [0, 1], test_x=pd.DataFrame({'a': texts}))"),
        ("data.kind", "part = torch.utils.data.TensorDataset(torch.tensor(x), torch.tensor(y))"),
        ("data.kind", "few = texts[:2]\npart = lambda: hearsay.Dataset(few, [0, 1])"),
        ("data.kind", "part = hearsay.Dataset([1], collate=lambda rows: x[rows])"),
        ("data.kind", "part = functools.partial(hearsay.Dataset, x, y=texts)"),
        ("model.kind", "part = (lambda rows: lambda: rows)(texts)"),
        ("model.kind", "data = hearsay.Dataset(texts[:2], [0, 1])\npart = lambda: data"),
        ("model.kind", "def part(a=x, *, b=' '.join(texts)): ..."),
        (
            "model.kind",
            "holder = types.SimpleNamespace(inner={'x': x})\ndef width(): holder\npart = lambda: width()",
        ),
        ("model.kind", "counts = dict.fromkeys(texts)\npart = lambda: counts"),
        ("model.kind", "class Net(nn.Module):\n rows = texts\npart = Net()\npart.seen = torch.tensor(x)"),
        ("model.kind", "part = nn.Linear(2, 2)\npart.register_forward_hook(lambda *_: x)"),
        ("model.kind", "part = nn.Linear(2, 2)\npart.data = torch.utils.data.TensorDataset(torch.tensor(x))"),
        ("model.kind", "class Study:\n def build(self): ...\none = Study()\none.x = x\npart = one.build"),
        ("task.kind", "class Mine(hearsay.Task):\n loss = evaluate = None\npart = Mine()\npart.x = x"),
        ("data.partition", "frame = pd.DataFrame({'a': texts})\npart = lambda: frame"),
    ],
)
def test_samples_are_withheld(stored, key, source):
    with Objects.open() as objects:
        name = Path(objects.name(cell(source), key)).name
        assert SECRET in snapshots[name.partition(":")[0]].complete
    file, name = stored(cell(source), key)
    assert SECRET not in file.read_bytes()
    assert callable(load(key, name))


def test_withheld_values_have_only_a_size(stored):
    file, name = stored(cell("widths = [5, 6]\npart = lambda: nn.Linear(x.shape[1] + len(texts), widths[1])"))
    assert read_header(file).withheld == ("x", "texts")
    assert call("model.kind", name, {}, {}).weight.shape == (6, 44)
    name = stored(cell("data = hearsay.Dataset(x, y)\npart = lambda: data.x.shape"))[1]
    assert call("model.kind", name, {}, {}) == (32, 12)
    for use in ("y.max()", "set(y)", "torch.tensor(y)", "np.unique(y)", "y == 1", "1 + y", "f'{y}'"):
        with pytest.raises(hearsay.BadInput, match=r"samples.*\(y\).*hearsay.load\(DIR, model=...\)"):
            call("model.kind", stored(cell(f"part = lambda: {use}"))[1], {}, {})


def test_values_that_are_passed_again_replace_stand_ins(stored):
    source = "part = lambda: hearsay.Dataset(x, y)"
    name = stored(cell(source), "data.kind")[1]
    assert repr(call("data.kind", name, {}, {}).x) == "<withheld x>"
    with Objects.open() as objects:
        objects.name(cell(source), "data.kind")
        assert call("data.kind", name, {}, {}).x.tobytes().startswith(SECRET)


NET = """
WIDTH, NAMES = 4, {"relu", "tanh", "gelu"}
class Mode(enum.Enum):
    FAST = 1
@dataclasses.dataclass
class Config:
    scale: float = 2.0
@functools.cache
def offset(): return 0
@torch.enable_grad()
def shift(value, by=1):
    return value + by + x[0, 0] + offset()
class Net(nn.Module):
    def __init__(self):
        super().__init__()
        self.layer, self.config, self.mode = nn.Linear(3, WIDTH), Config(), Mode.FAST
    def forward(self, samples):
        return shift(self.layer(samples)) * len(NAMES)
with torch.random.fork_rng():
    torch.manual_seed(1)
    part = Net()
"""


ANNOTATED = """
import typing
if typing.TYPE_CHECKING:
    from torch import Tensor
type Width = int | Tensor
type Tree = list[Tree]
counter, turns = iter(range(1, 9)), iter([2, 3] * 4)
class Traced:
    def __init__(self, method): functools.update_wrapper(self, method)
class Pair(typing.NamedTuple):
    first: Tensor
@dataclasses.dataclass
class Config:
    mask: Tensor | None = None
class Net(nn.Module):
    depth: int
    bias: Tensor
    @Traced
    def traced(self, samples: Tensor): ...
    @functools.cache
    def cached(self, samples: Tensor): ...
    @torch.no_grad()
    def forward(self, samples: Tensor) -> Pair:
        return Pair(samples[1:])
def part[T: Tensor](width: Width, config: Config = Config(), tree: Tree | T = ()) -> Tensor:
    class Local:
        size: Width
    return Net(), Local, width + next(counter) + next(turns)
"""


@pytest.mark.filterwarnings("error")
def test_annotations_may_name_what_only_a_type_checker_imports(stored):
    file, name = stored(cell(ANNOTATED))
    check_options("model", {"model.kind": name}, {"width": 4})
    module, local, width = call("model.kind", name, {}, {"width": 4})
    assert (module("ab"), width, read_header(file).withheld) == (("b",), 7, ())
    assert type(module).__annotations__ == {"depth": int, "bias": ForwardRef("Tensor")}
    assert local.__annotations__["size"].__name__ == "Width"
    assert SECRET not in file.read_bytes()


def test_hash_ignores_line_numbers_and_whether_annotations_were_read():
    source, scope = f"Tensor = torch.Tensor\n{ANNOTATED}", {}
    name = file_name(part := cell(source, scope))
    for one in (part, scope["Net"], scope["Config"], scope["Pair"], scope["Traced"]):
        get_type_hints(one)
    assert name == file_name(part) == file_name(cell("\n" * 300 + source))
    assert name != file_name(cell(source.replace("size: Width", "size: Width = 1")))


def test_lazy_imports_are_resolved(stored, tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(tmp_path)
    (tmp_path / "lazy_rows.py").write_text("rows = ['confidential'] * 32")
    part = cell("__lazy_modules__ = ['lazy_rows']\nfrom lazy_rows import rows\npart = lambda: len(rows)")
    file, name = stored(part)
    del sys.modules["lazy_rows"]
    assert (read_header(file).withheld, call("model.kind", name, {}, {}), part()) == (("rows",), 32, 32)
    assert stored(part)[1] == name


def test_equal_objects_are_recognised():
    module = cell(NET)
    name = file_name(module)
    module(torch.ones(3)).sum().backward()
    assert name == file_name(module) == file_name(deepcopy(module)) == file_name(cell(f"\n# moved\n{NET}"))


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("seed(1)", "seed(2)"),
        ("value + by", "value - by"),
        ("by=1", "by=2"),
        ("return 0", "return 1"),
        ("2.0", "2.5"),
        ("FAST = 1", "FAST = 2"),
        ('"gelu"', '"silu"'),
        ("    part =", "    x[-1, -1] = 0\n    part ="),
        ("Net()", "Net().requires_grad_(False)"),
    ],
)
def test_changed_objects_are_told_apart(old, new):
    assert file_name(cell(NET)) != file_name(cell(NET.replace(old, new)))


@pytest.mark.parametrize(
    "source",
    [
        "from my_layers import Layer\npart = Layer()",
        "import my_layers\npart = lambda: my_layers.Layer()",
        "def part():\n from my_layers import Layer\n return Layer()",
    ],
)
def test_users_modules_count(source, stored, tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(tmp_path)
    names = []
    for size in (1, 22):
        text = f"import torch\nclass Layer(torch.nn.Module):\n def forward(self): return {size}"
        (tmp_path / "my_layers.py").write_text(text)
        names.append(stored(cell(source))[1])
        sys.modules.pop("my_layers", None)
    assert names[0] != names[1]
    if not source.startswith("def"):
        assert [call("model.kind", name, {}, {})() for name in names] == [1, 22]


@pytest.mark.parametrize(
    ("script", "suffix"),
    [
        ("def build(): width = 1\nif __name__ == '__main__':\n width = 2; NAME", ".py"),
        ("def build(): ...\nNAME", ".object"),
        ("if __name__ == '__main__':\n def build(): ...\n NAME", ".object"),
        ("def f(): width\ndef build(): f()\nif __name__ == '__main__':\n width = 2; NAME", ".object"),
    ],
)
def test_function_of_a_script(script, suffix, tmp_path):
    """Devices import a script, as they did in earlier releases, if that gives them the same function."""
    file = tmp_path / "study.py"
    file.write_text(script.replace("NAME", "name = file_name(build)"))
    name = runpy.run_path(str(file), {"file_name": file_name}, "__main__")["name"]
    assert name.endswith(f"{suffix}:build")


SETTINGS = """
import argparse, dataclasses, enum, functools, logging, pathlib, threading
import hearsay, numpy as np, pandas as pd, pydantic, torch, study_config
from numpy.random import rand
from random import gauss
class Checked(pydantic.BaseModel):
    width: int = 1
checked = Checked()
@dataclasses.dataclass
class Config:
    width: int = 1
class Mode(enum.Enum):
    ONE = 1
class Net(torch.nn.Module):
    width = 1
table, widths, config, array, tensor = {"width": 1}, [1], Config(), np.ones(2), torch.ones(2)
arguments, frame = argparse.Namespace(width=1), pd.DataFrame({"a": [1], "b": ["b"]})
log = logging.getLogger(__name__)
lock, here = threading.Lock(), pathlib.Path(__file__).parent
@functools.cache
def offset(): return 0
def build(default=[1]):
    log, here, hearsay.Task, rand, gauss
    return offset() + max(table["width"], *widths, config.width, Net.width, array[1], tensor[1],
        arguments.width, study_config.WIDTH, frame["a"].sum(), Mode.ONE.value, checked.width, *default)
def late():
    from study_config import WIDTH
    return WIDTH
def locked():
    with lock:
        return build()
"""


@pytest.fixture
def script(tmp_path, monkeypatch):
    """Return a function that runs statements as the main part of a script, and returns its variables."""
    monkeypatch.syspath_prepend(tmp_path)
    (tmp_path / "study_config.py").write_text("WIDTH = 1")

    def run(statements):
        (file := tmp_path / "study.py").write_text(f"{SETTINGS}if __name__ == '__main__':\n {statements}")
        return runpy.run_path(
            str(file), {"name_of": lambda part: objects.name(part, "model.kind")}, "__main__"
        )

    with Objects.open() as objects:
        yield run
    del sys.modules["study_config"]


@pytest.mark.processes
@pytest.mark.parametrize(
    "change",
    [
        "table.update(width=7)",
        "alias = widths; alias.append(7)",
        "config.width = 7",
        "Net.width = 7",
        "checked.width = 7",
        "array[1] = 7",
        "tensor.mul_(7)",
        "arguments.width = 7",
        "study_config.WIDTH = 7",
        "frame.loc[0, 'a'] = 7",
        "build.__defaults__[0][0] = 7",
    ],
)
def test_devices_get_values_that_were_changed_in_place(script, change):
    found = script(f"build(); before = name_of(build); {change}; after = name_of(build)")
    assert found["before"].endswith("study.py:build")
    assert found["after"].endswith(".object:build")
    assert call("model.kind", found["after"], {}, {}) == 7


@pytest.mark.processes
def test_function_that_cannot_be_copied_warns_only_after_a_change(script):
    assert script("name = name_of(locked)")["name"].endswith("study.py:locked")
    with pytest.warns(UserWarning, match="locked cannot be serialised.*other values than it has now"):
        script("widths.append(7); name_of(locked)")


@pytest.mark.processes
def test_import_inside_a_function_warns_only_after_a_change(script):
    script("name_of(late)")
    with pytest.warns(UserWarning, match=r"imports study_config\.WIDTH inside a function"):
        script("study_config.WIDTH = 7; name_of(lambda: late())")


def test_objects_do_not_depend_on_the_modules_of_public_classes(stored, monkeypatch):
    source = "class Mine(hearsay.Task):\n loss = evaluate = None\npart = Mine()"
    file, name = stored(cell(source), "task.kind")
    assert b"node.learning" not in file.read_bytes()
    assert isinstance(call("task.kind", name, {}, {}), hearsay.Task)
    monkeypatch.setattr(hearsay.Task, "__module__", "node.moved")
    assert stored(cell(source), "task.kind")[0] == file


def test_options_and_errors(stored):
    def build(hidden, **others):
        return hidden[others["depth"]]

    experiment = hearsay.load_experiment({"model": {"kind": build, "hidden": [3], "depth": 1}})
    assert dict(experiment.model.options) == {"hidden": (3,), "depth": 1}
    with pytest.raises(hearsay.BadInput, match=r"Linear has no parameter 'width'; remove it"):
        check_options("model", {"model.kind": stored(nn.Linear(1, 1))[1]}, {"width": 2})
    with pytest.raises(IndexError) as error:
        call("model.kind", stored(build)[1], {}, {"hidden": [3], "depth": 1})
    assert 'in build\n    return hidden[others["depth"]]' in explain_custom_error(error.value)


def test_contract_checks_take_lambdas():
    check_mixing_rule(lambda own, neighbours: torch.cat([own[None], neighbours]).mean(0))


def test_damaged_file(stored):
    file, name = stored(lambda: 1)
    whole = file.read_bytes()
    for content, error in {
        whole[:20]: "is damaged",
        whole[:-20]: "lambda cannot be restored",
        whole.replace(f'"{PYTHON}"'.encode(), b'"3.0"'): "has bytecode of Python 3.0",
    }.items():
        file.write_bytes(content)
        with pytest.raises(hearsay.BadInput, match=error):
            load("model.kind", name)


def as_of_python_311(folder):
    """Give the objects with code in a folder the headers of release 0.10, and bytecode that cannot run."""
    for file in folder.rglob("*.object"):
        line, _, pickled = file.read_bytes().partition(b"\n")
        header = json.loads(line)
        header.pop("hashed_by", None)
        if header["python"]:
            header["python"], pickled = "3.11", b""
        file.write_bytes(json.dumps(header).encode() + b"\n" + pickled)


@pytest.mark.parametrize(
    ("key", "source"),
    [
        ("model.kind", "def part(): return {}"),
        ("data.kind", "class Rows(list):\n def size(self): return {}\npart = Rows([1])"),
    ],
)
def test_only_objects_of_another_python_are_replaced(stored, tmp_path, key, source):
    def name(number):
        with Objects.open() as objects:
            objects.continue_in(tmp_path, ".")
            return Path(objects.name(cell(source.format(number)), key)).name

    first = Path(stored(cell(source.format(1)), key)[1]).name
    assert name(1) == first != name(2)
    as_of_python_311(tmp_path)
    assert name(1) == first == name(2)


def test_an_object_that_has_replaced_another_is_compared_from_then_on(stored, tmp_path):
    def name(number, run=None):
        with Objects.open() as objects:
            objects.continue_in(tmp_path, ".", "*")
            file = Path(objects.name(cell(f"def part(): return {number}"), "model.kind").rpartition(":")[0])
            if run:
                (tmp_path / run).mkdir()
                (tmp_path / run / file.name).write_bytes(file.read_bytes())
            return file.name

    first = stored(cell("def part(): return 1"))[0].name
    as_of_python_311(tmp_path)
    assert name(2, "next-seed") == first
    assert name(2) == first != name(3)


def test_objects_of_one_name_are_not_matched_by_chance(stored, tmp_path):
    stored(lambda: 1)
    as_of_python_311(tmp_path)
    with Objects.open() as objects:
        objects.continue_in(tmp_path, ".")
        objects.name(lambda: 2, "model.kind")
        with pytest.raises(hearsay.BadInput, match=r"^model: several objects are called lambda"):
            objects.name(lambda: 3, "model.kind")
    stored(lambda: 4)
    as_of_python_311(tmp_path)
    with Objects.open() as objects:
        objects.continue_in(tmp_path, ".")
        with pytest.raises(hearsay.BadInput, match=r"^model: several objects are called lambda"):
            objects.name(lambda: 2, "model.kind")


def test_launchers(stored):
    source = "part = hearsay.Dataset(x, y + 5)"
    experiment = hearsay.load_experiment({}, data=stored(cell(source), "data.kind")[1])
    with pytest.raises(hearsay.BadInput, match=r"\(x, y\); pass .* hearsay.resume\(DIR, data=...\)"):
        LocalLauncher().prepare(experiment, None)
    for prepare in (ExternalLauncher("tcp://127.0.0.1:*").prepare, require_zmq):
        with pytest.raises(
            hearsay.BadInput, match=r"data.kind = data-\w+:Dataset: a Python object runs only"
        ):
            prepare(experiment, None)
    with Objects.open() as objects:
        for other, fits in {source: True, source.replace("5", "6"): False}.items():
            again = with_values(experiment, {"data.kind": objects.name(cell(other), "data.kind")})
            assert is_same(experiment, again) == fits


def test_temporary_copies_are_removed(tmp_path, monkeypatch):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    (out := tmp_path / "full").mkdir()
    (out / "file").touch()
    with pytest.raises(hearsay.BadInput, match="is not empty"):
        hearsay.sweep({}, {"seed": [1]}, data=hearsay.Dataset(np.ones((9, 2)), np.ones(9)), out=out)
    assert (list(tmp_path.iterdir()), LENT in os.environ) == ([out], False)


@pytest.mark.long
@pytest.mark.processes
def test_temporary_copies_of_a_killed_process_are_removed(commands):
    program = """
import signal, hearsay.objects.lending as lending
with lending.Objects.open() as objects:
    print(objects.name(lambda: 1, "model.kind"), flush=True)
    signal.pause()
"""
    process = commands.python(program)
    folder = Path(process.stdout.readline()).parent
    assert folder.stat().st_mode & 0o777 == 0o700
    process.send_signal(signal.SIGKILL)
    wait_until(lambda: not folder.exists(), None)
    end_session(process)


STUDY = """
import os, hearsay, numpy as np, torch
from torch import nn

class Mark:
    def __reduce__(self):
        return eval, (f"open({os.path.abspath('mark')!r}, 'w').close()",)

mark = Mark()
x = np.random.default_rng(0).normal(size=(60, 3)).astype("float32")
y = (x[:, 0] > 0).astype(int)
torch.manual_seed(0)
net = nn.Sequential(nn.Linear(3, 4).requires_grad_(False), nn.Linear(4, 2))
net.mark, data = mark, hearsay.Dataset(x, y)
settings = {"devices": 2, "rounds": 1, "resources.gpus": "none", "graph.kind": lambda: mark or [(0, 1)]}
settings["radio.path_loss"] = lambda distance_m: mark or 40.0
"""


def study(commands, folder, script):
    process = commands.start(program=STUDY + script, cwd=folder)
    stdout, stderr = process.communicate(timeout=RUN_WALL_S)
    assert process.returncode == 0, stderr
    return stdout.splitlines()


@pytest.mark.long
@pytest.mark.processes
def test_runs_with_objects(commands, tmp_path):
    sweep = """
rates = [lambda parameters: torch.optim.SGD(parameters, 0.1)]
swept = hearsay.sweep(settings, {"training.optimiser": rates}, model=net, data=data, out="sweep")
named = {"one": (settings, {"model": net, "data": data})}
print(swept.runs[0].summary.run_id, hearsay.run_all(named, out="all")["one"].summary.run_id)
"""
    before = study(
        commands,
        tmp_path,
        f"""{sweep}
weight = net[1].weight.clone()
experiment = hearsay.load_experiment(settings, model=net, data=data)
run = hearsay.run(experiment, {{"rounds": 2}}, out="run")
assert torch.equal(net[1].weight, weight) and not torch.equal(run.model()[1].weight, weight)
assert torch.equal(run.model()[0].weight, net[0].weight)
assert hearsay.plan(experiment).num_parameters == 10
""",
    )
    sample = np.random.default_rng(0).normal(size=3).astype("float32").tobytes()
    assert not [file for file in tmp_path.rglob("*") if file.is_file() and sample in file.read_bytes()]

    (tmp_path / "mark").unlink()
    reading = """
import hearsay
run = hearsay.load("run")
run.experiment, run.rounds, run.plot(), hearsay.load_sweep("sweep").table
"""
    reader = commands.python(reading, cwd=tmp_path)
    assert (reader.communicate(timeout=RUN_WALL_S)[1], reader.returncode) == ("", 0)
    assert commands.run("report", "run", cwd=tmp_path).returncode == 0
    server = commands.python("from hearsay.cli.app import app; app()", "serve", tmp_path, "--port", "0")
    try:
        url = server.stdout.readline().split()[-1]
        assert all(get_json(below(url, f"api/{route}?run=run")) for route in ("runs", "run", "frames"))
    finally:
        end_session(server)
    assert not (tmp_path / "mark").exists()

    after = study(
        commands,
        tmp_path,
        f"""
def refusal(function, *arguments, **keywords):
    try:
        function(*arguments, **keywords)
    except hearsay.BadInput as error:
        return str(error)

assert len(hearsay.load("run").predict(x)) == 60 and os.path.exists("mark")
assert "(x, y); pass the object again" in refusal(hearsay.resume, "run", rounds=3)
assert "data: differs" in refusal(hearsay.resume, "run", rounds=3, data=hearsay.Dataset(x, 1 - y))
assert hearsay.resume("run", rounds=3, data=data).summary.rounds == 3
{sweep}
net[1].bias.data += 1
axis = {{"training.optimiser": rates}}
assert "model.kind" in refusal(hearsay.sweep, settings, axis, model=net, data=data, out="sweep")
print(hearsay.run_all(named, out="all")["one"].summary.run_id)
""",
    )
    assert after[0] == before[0]
    assert after[1] not in before[0]


@pytest.mark.long
@pytest.mark.processes
def test_studies_of_another_python_keep_their_finished_runs(commands, tmp_path):
    """Other bytecode of the model stands for that of another Python."""
    studies = """
given = dict(model=lambda: nn.Linear(3, 2){}, data=data)
swept = hearsay.sweep(settings, dict(seed=seeds), **given, out="sweep")
named = hearsay.run_all({{str(seed): (settings, given) for seed in seeds}}, out="all")
for runs in (swept.runs, named.values()):
    print(*(run.summary.run_id for run in runs))
    assert len({{run.experiment.model.kind.rpartition("/")[2] for run in runs}}) == 1
    assert all(len(run.predict(x)) == 60 for run in runs)
"""
    before = study(commands, tmp_path, "seeds = [1]" + studies.format(""))
    as_of_python_311(tmp_path)
    after = study(commands, tmp_path, "seeds = [1, 2]" + studies.format(".float()"))
    assert [(line.split()[0], len(line.split())) for line in after] == [(line, 2) for line in before]
    assert not list(tmp_path.glob("*/.replaced"))
