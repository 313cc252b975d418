"""Results that are kept if another file cannot be written, or if a new run fails."""

import shutil
from types import SimpleNamespace

import pytest
import torch

from coordinator.control.interrupt import Interrupt
from coordinator.results import interim_report
from hearsay.sweeps.points import runner
from node.control.run_files import SharedRunFolder
from node.records.outputs import save_parameters
from protocol.errors import RunError
from protocol.experiment.experiment import Experiment
from protocol.host.storage.run_files import EXPERIMENT
from tests.support.runs import wait_until


def test_finished_point_is_kept(tmp_path):
    """For example, its graph file was deleted: the experiment counts as changed, and cannot be run."""
    point = runner.Point("a point", Experiment(), tmp_path / "seed=1")
    point.folder.mkdir()
    (point.folder / EXPERIMENT).write_text("devices = 3")
    (point.folder / runner.SUMMARY).write_text("{}")

    def fail(*_):
        raise RunError("no such file")

    result = runner._run_whole(point, tmp_path, SimpleNamespace(run=fail), 0, None, Interrupt(), tidies=True)
    assert result == runner.Result(None, "no such file")
    assert (point.folder / EXPERIMENT).read_text() == "devices = 3"


def test_unwritable_parameters(tmp_path, capsys):
    model = SimpleNamespace(state=lambda: {"x": torch.zeros(3)})
    welcome = SimpleNamespace(run_dir=str(tmp_path / "gone"), device=2, run_id="a")
    assert save_parameters(model, welcome, SharedRunFolder(tmp_path / "gone")) == ""
    assert "device-2.safetensors: cannot be written" in capsys.readouterr().err


@pytest.mark.processes
def test_report_while_run_goes_on(whole_run, tmp_path, monkeypatch):
    folder = tmp_path / "run"
    shutil.copytree(whole_run().out, folder)
    kept = {file.name for file in folder.iterdir()}
    for name in ("summary.json", "report.png"):
        (folder / name).unlink(missing_ok=True)
    monkeypatch.setattr(interim_report, "FIRST_WALL_S", 0.01)
    priorities = []  # at the lowest priority, it would wait for all other tests
    monkeypatch.setattr(
        interim_report.os, "setpriority", lambda _, pid, niceness: priorities.append(niceness)
    )
    with interim_report.interim_reports(folder):
        wait_until((folder / "report.png").exists)
    assert set(priorities) == {19}
    assert {file.name for file in folder.iterdir()} == kept | {"report.png"}
