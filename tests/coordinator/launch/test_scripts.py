"""Copies of a user's command: their environment, output and end, and the record that sweeps compare."""

import io
import json
import shlex
from multiprocessing.connection import wait
from pathlib import Path

import psutil
import pytest
import yaml

from coordinator.__main__ import _environment
from coordinator.control.interrupt import Interrupt
from coordinator.control.server import new_keys
from coordinator.launch.resources.gpus import Gpu, Seen
from coordinator.launch.scripts import script_processes
from coordinator.launch.scripts.launcher import ScriptLauncher
from coordinator.launch.scripts.user_script import UserScript, read_record
from hearsay.deploy.compose import render_compose
from hearsay.deploy.compose_input import ComposeInput
from protocol.errors import BadInput, RunError
from protocol.experiment.experiment import Experiment
from protocol.host.loss import Loss


def scripts(devices, **sections):
    return Experiment(devices=devices, training={"loop": "script"}, **sections)


@pytest.fixture
def launched(tmp_path, monkeypatch):
    """Return a function that returns the launcher of a line of the shell, and the context of its copies."""
    monkeypatch.chdir(tmp_path)
    (tmp_path / "logs").mkdir()

    def launch(line, experiment, interrupt=None, terminal=None):
        launcher = ScriptLauncher(UserScript.of(["sh", "-c", line]), terminal=terminal and (lambda: terminal))
        launcher.prepare(experiment, interrupt or Interrupt())
        return launcher, launcher.launch(experiment, "tcp://127.0.0.1:1", new_keys()[1], tmp_path / "logs")

    return launch


def next_death(processes):
    while not (deaths := processes.deaths()):
        wait(processes.sentinels, 1)
    return deaths


def test_each_copy_gets_its_number_its_gpu_and_the_users_environment(launched, monkeypatch):
    gpus = Gpu(0, "GPU-large", 20, 20, "A"), Gpu(1, "GPU-small", 11, 11, "B")
    monkeypatch.setattr("coordinator.launch.scripts.launcher.query_gpus", lambda *_: Seen(gpus))
    monkeypatch.setenv("PYTHONPATH", ".")
    monkeypatch.setenv("RANK", "5")
    for name in ("PYTHONSAFEPATH", "OMP_NUM_THREADS"):
        monkeypatch.delenv(name, raising=False)
    for name, value in _environment().items():  # as the command `hearsay` has it
        monkeypatch.setenv(name, value)
    with launched("env", scripts(3, runtime={"torch_threads": 2}))[1]:
        pass
    found = [
        dict(line.partition("=")[::2] for line in Path(f"logs/device-{k}.log").read_text().splitlines())
        for k in range(3)
    ]
    assert [one["CUDA_VISIBLE_DEVICES"] for one in found] == ["GPU-large", "GPU-small", "GPU-large"]
    last = found[2]
    assert [last[name] for name in ("HEARSAY_DEVICE", "HEARSAY_DEVICES", "OMP_NUM_THREADS")] == [
        "2",
        "3",
        "2",
    ]
    assert last["PYTHONPATH"] == "."
    assert not last.keys() & {"PYTHONSAFEPATH", "RANK"}
    _, url, _, key, _, device = shlex.split(last["HEARSAY_NODE"])
    assert (url, device, Path(key).exists()) == ("tcp://127.0.0.1:1", "2", False)


def test_a_failure_shows_its_last_lines_and_only_it_is_started_again(launched, capsys):
    terminal = io.StringIO()
    line = r'printf "10%%\r99%%\nlast of $HEARSAY_DEVICE"; exit $HEARSAY_DEVICE'
    launcher, context = launched(line, scripts(2), terminal=terminal)
    with context as processes:
        deaths = next_death(processes)
        deaths += next_death(processes) if len(deaths) < 2 else []
        assert dict(deaths) == {0: Loss("exit code 0", "exited"), 1: Loss("exit code 1")}
        processes.start([0, 1])
        assert len(processes.sentinels) == 1
    assert terminal.getvalue() == "99%\nlast of 0\n"
    assert capsys.readouterr().err.count("  last of 1\n") == 1
    with pytest.raises(RunError, match="device 1: exit code 1"):  # the second time, after the run
        launcher.require_success()


@pytest.mark.parametrize("ending", ["wait", "exit"])
def test_children_of_a_copy_do_not_outlive_the_run(launched, monkeypatch, ending):
    monkeypatch.setattr(script_processes, "TERMINATE_WALL_S", 0.01)
    monkeypatch.setattr(script_processes, "END_WALL_S", 0.01)
    interrupt, terminal = Interrupt(), io.StringIO()
    with launched(f"trap '' TERM; sleep 600 & echo $!; {ending}", scripts(1), interrupt, terminal)[
        1
    ] as copies:
        while not terminal.getvalue():
            wait(copies.sentinels, 0.01)
            copies.deaths()
        interrupt.count = 1
    while psutil.pid_exists(pid := int(terminal.getvalue())):  # the test times out if it lives on
        try:
            if psutil.Process(pid).status() == psutil.STATUS_ZOMBIE:
                break
        except psutil.NoSuchProcess:
            break
    assert not copies.sentinels


def test_a_run_is_recognised_by_its_command_and_its_code_but_not_by_outputs(tmp_path):
    files = {"train.py": "import blocks", "blocks.py": "", "net.yaml": "", "model.pt": ""}
    for name, text in files.items():
        (tmp_path / name).write_text(text)
    script = UserScript(("python", "train.py", "--config=net.yaml", "--out", "model.pt"), tmp_path)
    assert read_record(tmp_path) is None
    for name in files:
        script.write_record(tmp_path)
        (tmp_path / name).write_text(f"{files[name]}\n# changed")
        assert (read_record(tmp_path) == script.record()) == (name == "model.pt")
    assert read_record(tmp_path) != UserScript((*script.words, "--lr=1"), tmp_path).record()
    assert json.loads((tmp_path / "command.json").read_text())["command"] == list(script.words)


@pytest.mark.parametrize(
    ("words", "remedy"),
    [
        ([], "-- python"),
        (["train.py"], "python train.py"),
        (["python train.py"], "each word"),
        ("sh", "list"),
    ],
)
def test_a_command_that_cannot_start_is_refused(words, remedy):
    with pytest.raises(BadInput, match=remedy):
        UserScript.of(words)


def test_containers_run_the_command_with_a_number_each(tmp_path):
    script = UserScript(("python", str(tmp_path / "train.py"), "$HOME"), tmp_path / "src")
    source = ComposeInput(tmp_path / "net.toml", out=tmp_path / "compose.yaml", script=script)
    node = yaml.safe_load(render_compose(scripts(2), None, source, cores=1))["services"]["node-1"]
    assert node["command"][-4:] == ["1", "python", "/experiments/train.py", "$$HOME"]
    assert node["working_dir"] == "/experiments/src"
    assert node["shm_size"] == "8g"
    assert "memory" not in node["deploy"]["resources"]["limits"]
