"""Whole runs of `hearsay launch`, and sweeps of a command; most scripts are stand-ins without torch."""

import json
import shutil
import signal
import sys

import psutil
import pytest

from tests.support import ROOT
from tests.support.runs import RUN_WALL_S, end_session, events, wait_until

pytestmark = [pytest.mark.long, pytest.mark.processes]
SCRIPT = ("--", sys.executable, "train.py")


@pytest.fixture
def start(commands, tmp_path, monkeypatch):
    """Return a function that starts `hearsay` in a folder with net.toml and train.py."""
    monkeypatch.setenv("PYTHONPATH", str(ROOT))
    shutil.copy(ROOT / "tests/support/fake_script.py", tmp_path / "train.py")
    (tmp_path / "net.toml").write_text('devices = 2\n[graph]\nkind = "complete"\n')
    started = []

    def start(*arguments):
        started.append(commands.start(*arguments, cwd=tmp_path))
        return started[-1]

    yield start
    for process in started:
        end_session(process)


def finish(process):
    stdout, stderr = process.communicate(timeout=RUN_WALL_S)
    return process.returncode, stdout, stderr


def test_a_late_script_is_awaited_and_one_that_fails_is_started_again(start, tmp_path):
    options = ("--json", "--no-figure", "--out", "run")
    code, stdout, stderr = finish(start("launch", "net.toml", *options, *SCRIPT, "3", "late", "crash"))
    assert code == 0, stderr
    summary = json.loads(stdout)
    assert (summary["how"], summary["devices_lost"], summary["devices_left"]) == ("finished", [], [])
    assert summary["score"] == {"name": "val_error", "higher_is_better": False}
    assert [one["device"] for one in events(tmp_path / "run", "returned")] == [1]
    assert "  ValueError: boom\n" in stderr
    assert "the end of device 0" in stderr
    assert "the end of device 1" not in stderr
    assert "the end of device 1" in (tmp_path / "run/logs/device-1.log").read_text()
    code, _, stderr = finish(start("resume", "run"))
    assert (code, "loops decide its length" in stderr) == (2, True)


def test_ctrl_c_ends_the_scripts_and_keeps_the_results(start, tmp_path):
    process = start("launch", "net.toml", "--no-figure", "--out", "run", *SCRIPT, "1000000")
    wait_until(lambda: events(tmp_path / "run", "consensus"), process)
    process.send_signal(signal.SIGINT)
    code, _, stderr = finish(process)
    summary = json.loads((tmp_path / "run/summary.json").read_text())
    assert (code, summary["how"], summary["devices_lost"]) == (130, "stopped", []), stderr
    assert not any(map(psutil.pid_exists, summary["pids"]))


def test_each_copy_and_baseline_saves_in_a_folder_of_its_own(start, tmp_path):
    options = ("--compare", "ideal", "--no-figure", "--out", "run")
    code, _, stderr = finish(start("launch", "net.toml", *options, *SCRIPT, "2"))
    assert code == 0, stderr
    for device in range(2):
        saved = f"outputs/device-{device}/saved"
        assert [(tmp_path / run / saved).read_text() for run in ("run", "run/compare/ideal")] == ["", "ideal"]


def test_a_script_that_never_joins_gets_one_line(start, tmp_path):
    code, _, stderr = finish(start("launch", "net.toml", "--out", "run", "--", "true", "--help"))
    assert (code, stderr.count("\n"), "hearsay.join" in stderr) == (2, 1, True)
    assert not (tmp_path / "run").exists()


def test_a_sweep_repeats_a_point_only_if_its_script_has_changed(start, tmp_path):
    def run_id():
        code, _, stderr = finish(start("sweep", "net.toml", "seed=1", "--out", "sweep", *SCRIPT, "2"))
        assert code == 0, stderr
        return json.loads((tmp_path / "sweep/points/seed=1/summary.json").read_text())["run_id"]

    first = run_id()
    assert run_id() == first
    with (tmp_path / "train.py").open("a") as script:
        script.write("# changed\n")
    assert run_id() != first


def test_different_models_are_named_once(start, forked_python, tmp_path):
    (tmp_path / "train.py").write_text(
        "import os, torch, hearsay\n"
        "try:\n"
        "    hearsay.join(torch.nn.Linear(4, 2 + int(os.environ['HEARSAY_DEVICE'])))\n"
        "except SystemExit as stopped:\n"
        "    os._exit(stopped.code)\n"  # unloading torch could outlast the launcher's patience
    )
    process = start("launch", "net.toml", "--out", "run", "--", forked_python, "train.py")
    code, stdout, stderr = finish(process)
    assert (code, (stdout + stderr).count("weight of shape [3, 4]")) == (1, 1), stdout + stderr
