"""The Python API: a real notebook, scripts, and settings as Python values."""

import signal
import subprocess
import sys
from pathlib import Path

import nbformat
import numpy as np
import pytest
from nbclient import NotebookClient

import hearsay
from hearsay.settings import axes, overrides
from hearsay.sweeps.points.axes import Axis
from tests.support.runs import RUN_WALL_S, alive, end_session, events, wait_until

CELLS = [
    """%%writefile net.py
from torch import nn
print("hello")  # not to be taken for an answer of the node

def build(sample_shape, num_classes, width=8):
    return nn.Sequential(nn.Linear(*sample_shape, width), nn.ReLU(), nn.Linear(width, num_classes))
""",
    """import hearsay
from net import build
run = hearsay.run("small.toml", {"seed": 3, "model.width": 5}, model=build)
run""",
    """from node.workloads.data.datasets import open_all
[data], schema = open_all(run.experiment, "classes")
x, y = data.share(schema).test.whole()
accuracy = (run.predict(x, device=2) == y.numpy()).mean()
print(accuracy == run.devices["accuracy"][2], run.model(2)[0].out_features)""",
    "run.plot()",
    """sweep = hearsay.sweep("small.toml", {"seed": range(1, 3), "rounds": [2]}, jobs=2)
print(sweep.table["score_mean"].notna().sum(), len(sweep.runs), len(sweep.rounds))""",
    """from torch import nn
class Net(nn.Linear):
    def forward(self, samples):
        return super().forward(samples[:, : x.shape[1]])
net = Net(x.shape[1], 10)
run = hearsay.run({"devices": 2, "rounds": 1}, model=net, data=hearsay.Dataset(x, y), progress=False)
print(run.summary.how, len(run.predict(x)) == len(x))""",
]


@pytest.mark.processes
@pytest.mark.long
def test_notebook(small):
    book = nbformat.v4.new_notebook(cells=[nbformat.v4.new_code_cell(source) for source in CELLS])
    NotebookClient(book, timeout=RUN_WALL_S, resources={"metadata": {"path": small.parent}}).execute()
    _, run, model, figure, sweep, objects = ([dict(o) for o in cell.outputs] for cell in book.cells)
    shown = [output["data"]["text/plain"] for output in run if "data" in output]
    progress, where, result = shown
    assert "computing on the CPU" in where
    assert "round 6 of 6, accuracy 0." in progress
    assert result.startswith("<Run small-")
    assert "".join(part["text"] for part in model).endswith("True 5\n")
    assert figure[0]["data"]["image/png"]
    assert sweep[-1]["text"] == f"2 2 {2 * 2 * 4}\n"
    assert objects[-1]["text"] == "finished True\n"


@pytest.fixture
def python():
    """Yield a function that starts a script in the current folder `folder`, from a folder of its own."""
    processes = []

    def start(folder, script):
        (folder / "scripts").mkdir(exist_ok=True)
        (folder / "scripts/study.py").write_text(script)
        options = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "start_new_session": True}
        command = [sys.executable, "scripts/study.py"]
        processes.append(subprocess.Popen(command, cwd=folder, text=True, **options))
        return processes[-1]

    yield start
    for process in processes:
        if not process.stdout.closed:
            end_session(process)


@pytest.mark.processes
def test_interrupted_script(python, small):
    """Ctrl-C ends the devices and keeps the results; then the script ends."""
    (small.parent / "node.py").touch()  # in the current folder it hides nothing
    script = 'import hearsay\nhearsay.run("small.toml", {"rounds": 100_000}, out="run")\nprint("went on")'
    process, out = python(small.parent, script), small.parent / "run"
    wait_until(lambda: events(out, "report"), process)
    process.send_signal(signal.SIGINT)
    stdout, stderr = process.communicate(timeout=RUN_WALL_S)
    assert (process.returncode, stdout) == (-signal.SIGINT, "")
    assert f'hearsay.load("{out}") has the results so far' in stderr
    assert not alive(events(out, "started")[0]["pids"])
    run = hearsay.load(out)
    assert run.summary.how == "stopped"
    assert run.rounds["accuracy"].notna().any()


@pytest.mark.processes
def test_script_with_stages(commands, small):
    text = small.read_text() + '[[stage]]\nname = "one"\n[[stage]]\nname = "two"\ntraining.local_steps = 2'
    small.write_text(text)
    script = """
import hearsay
run = hearsay.run("small.toml", {"rounds": 1}, out="run")
print(*run.stages, run.experiment.model.start_from, run.experiment.training.local_steps)
print(hearsay.load_experiment("small.toml", {"stage": "two"}).name)
"""
    stdout, stderr = commands.start(program=script, cwd=small.parent).communicate(timeout=RUN_WALL_S)
    assert stdout == f"one two {small.parent}/run/1-one 2\nsmall-two\n", stderr


COMPARISON = """
import hearsay
runs = hearsay.run_all(
    {{
        "first": ("small.toml", {{"rounds": {rounds}}}),
        "second": "other.toml",
        "poor": ("small.toml", {{"budget.joules": 1e-6}}),
    }},
    out="compared",
    jobs=2,
)
print(*runs, *runs.failed, runs["second"].summary.run_id)
"""


@pytest.mark.long
@pytest.mark.processes
def test_interrupted_comparison(commands, small):
    """Repeating the call continues: finished runs stay, and a changed or failed one runs again."""
    folder, out = small.parent, small.parent / "compared"
    (folder / "other.toml").write_text(small.read_text())
    process = commands.start(program=COMPARISON.format(rounds=100_000), cwd=folder)
    try:
        wait_until(lambda: (out / "second/summary.json").exists(), process)
        process.send_signal(signal.SIGINT)
        stdout, stderr = process.communicate(timeout=RUN_WALL_S)
    finally:
        end_session(process)
    assert (process.returncode, stdout) == (-signal.SIGINT, "")
    before = hearsay.load(out / "second").summary.run_id
    again = commands.start(program=COMPARISON.format(rounds=2), cwd=folder)
    stdout, stderr = again.communicate(timeout=RUN_WALL_S)
    assert stdout == f"first second poor {before}\n"
    assert "UserWarning: runs that failed or are not valid: poor: budget.joules: device 0" in stderr


@pytest.mark.processes
def test_script_that_devices_would_run_again(commands, small):
    script = """
import hearsay
def build(sample_shape): ...
hearsay.run("small.toml", model="study:build")
"""
    (small.parent / "study.py").write_text(script)
    program = f"import runpy; runpy.run_path({str(small.parent / 'study.py')!r}, run_name='__main__')"
    _, stderr = commands.start(program=program, cwd=small.parent).communicate(timeout=RUN_WALL_S)
    assert stderr.splitlines()[-1].endswith('put the call under `if __name__ == "__main__":`')


def test_file_that_hides_a_package(python, tmp_path):
    (tmp_path / "scripts").mkdir()
    (tmp_path / "scripts/node.py").touch()
    _, stderr = python(tmp_path, "import hearsay").communicate(timeout=RUN_WALL_S)
    assert stderr.splitlines()[-1] == (
        f"ImportError: {tmp_path / 'scripts/node.py'} hides hearsay's package node; rename it"
    )


def test_import_is_light(python, tmp_path):
    script = "import hearsay, sys; print({'torch', 'pandas', 'numpy', 'pydantic'} & sys.modules.keys())"
    assert python(tmp_path, script).communicate(timeout=RUN_WALL_S)[0] == "set()\n"


def test_joining_needs_no_slow_imports(python, tmp_path):
    slow = {"pandas", "matplotlib", "scipy.special"}
    script = f"import node.script.session, sys; print({slow} & sys.modules.keys())"
    assert python(tmp_path, script).communicate(timeout=RUN_WALL_S)[0] == "set()\n"


def build_here(sample_shape): ...


def test_settings_as_text():
    settings = {
        "seed": np.int64(3),
        "graph.kind": "ring",
        "radio.symmetric": True,
        "budget.joules": [np.float64(0.5), 1e-6],
        "device.cpu_hz": {"low": 1e8, "high": 1e9},
        "training.optimiser": build_here,
        "data.path": Path("x.npz"),
    }
    assert overrides(settings, model="net:build") == [
        "seed=3",
        'graph.kind="ring"',
        "radio.symmetric=true",
        "budget.joules=[0.5, 1e-06]",
        "device.cpu_hz={low = 100000000.0, high = 1000000000.0}",
        f'training.optimiser="{__name__}:build_here"',
        'data.path="x.npz"',
        'model.kind="net:build"',
    ]
    assert axes({"seed": range(2), "devices": 4, "rounds": "2:4"}) == [
        Axis("seed", ("0", "1")),
        Axis("devices", ("4",)),
        Axis("rounds", ("2", "3", "4")),
    ]


@pytest.mark.parametrize(
    ("value", "error"),
    [(None, "seed = None: expected text, a number"), (lambda: 3, "seed: got function; expected text")],
)
def test_refused_settings(value, error):
    with pytest.raises(hearsay.BadInput, match=error):
        overrides({"seed": value})


@pytest.mark.parametrize("name", ["", "..", ".hidden", "p/1"])
def test_refused_run_names(small, name, tmp_path):
    with pytest.raises(hearsay.BadInput, match="must be the name of a folder"):
        hearsay.run_all({name: small}, out=tmp_path / "out")
    assert not (tmp_path / "out").exists()


@pytest.mark.processes
def test_a_project_with_the_name_of_a_run_stays(small, tmp_path):
    file = tmp_path / "ring" / "experiment.toml"
    file.parent.mkdir()
    file.write_text(small.read_text())
    with pytest.warns(UserWarning, match="ring: not a run folder"):
        hearsay.run_all({"ring": file}, out=tmp_path, progress=False)
    assert (list(file.parent.iterdir()), file.read_text()) == ([file], small.read_text())


def test_load_refuses_other_folders(tmp_path):
    for load in (hearsay.load, hearsay.load_sweep):
        with pytest.raises(hearsay.BadInput, match="not the folder of a"):
            load(tmp_path)
    (tmp_path / "sweep.json").touch()
    with pytest.raises(hearsay.BadInput, match=r"use hearsay\.load_sweep"):
        hearsay.load(tmp_path)
