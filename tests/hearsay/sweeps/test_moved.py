"""Finished points are kept by another installation; otherwise a note says why they run again."""

import shutil
from dataclasses import replace
from types import SimpleNamespace

import pytest

from coordinator.launch.same_data import CurrentData
from hearsay.sweeps.points import runner
from hearsay.sweeps.points.axes import parse_axes
from hearsay.sweeps.points.folder import SweepFolder
from hearsay.sweeps.points.grid import lay_out_grid
from hearsay.sweeps.points.inputs import recorded
from hearsay.sweeps.points.record import base_of
from protocol.errors import BadInput
from protocol.experiment.files.toml_file import dump, load, with_values
from protocol.host import bundled
from protocol.stored.version import write_format
from tests.support.fake_runs import summary

OLD = "old/experiments/papers/settings"
NEW = "new/experiments/papers/settings"
TABLE = 'kind = "table"\nfile = "rows.csv"'
FUNCTION = 'kind = "net.py:rows"\nrows_path = "{folder}/rows.csv"'


def project(folder, data=TABLE):
    folder.mkdir(parents=True)
    (folder / "net.py").write_text("def build(): ...\ndef rows(rows_path): ...")
    (folder / "rows.csv").write_text("rows")
    weights = folder.parents[3] / "first.safetensors"
    weights.write_text("weights")
    model = f'kind = "net.py:build"\nstart_from = "{weights}"'
    (folder / "e.toml").write_text(f"[model]\n{model}\n[data]\n{data.format(folder=folder)}")
    return folder / "e.toml"


@pytest.fixture(params=[TABLE, FUNCTION], ids=["table", "function"])
def moved(request, tmp_path, monkeypatch):
    """Return a point of the installation `new`, which was finished by one that no longer exists."""
    old = tmp_path / OLD
    run = tmp_path / "run"
    point = runner.Point("", load(project(old, request.param)), run)
    run.mkdir()
    with recorded(point.inputs(), run, 0):
        write_format(run)
        shutil.copy(old / "net.py", run)
        (run / "experiment.toml").write_text(dump(point.experiment).replace(f"{old}/net.py", "net.py"))
        (run / "summary.json").write_text(summary().model_dump_json())
        (run / "data.json").touch()
    shutil.rmtree(old)
    monkeypatch.setattr(bundled, "EXPERIMENTS", tmp_path / "new/experiments")
    rows = tmp_path / NEW / "rows.csv"
    monkeypatch.setattr(runner, "read_data", lambda _: "rows")
    monkeypatch.setattr(CurrentData, "find_change", lambda *_: None if rows.read_text() == "rows" else 0)
    return replace(point, experiment=load(project(tmp_path / NEW, request.param)))


def test_moved_point_is_kept(moved, capsys):
    assert runner.finished(moved, CurrentData()).run_id == "r"
    assert runner.finished(replace(moved, folder=moved.folder / "absent"), CurrentData()) is None
    assert capsys.readouterr().err == ""


@pytest.mark.parametrize(
    ("file", "reason"),
    [
        (f"{NEW}/net.py", ".kind has changed"),
        ("first.safetensors", "the content of model.start_from has changed"),
        (f"{NEW}/rows.csv", "the data have changed"),
        ("run/summary.json", "cannot be read"),
    ],
)
def test_changed_file_is_named(moved, tmp_path, capsys, file, reason):
    with (tmp_path / file).open("a") as stream:
        stream.write("\nx = 1")
    assert runner.finished(moved, CurrentData()) is None
    assert reason in capsys.readouterr().err


def test_changed_setting_is_named(moved, capsys):
    point = replace(moved, experiment=with_values(moved.experiment, {"rounds": 7}))
    assert runner.finished(point, CurrentData()) is None
    assert "rounds has changed, so finished points run again" in capsys.readouterr().err


def test_paths_of_a_user_count(moved, monkeypatch, tmp_path, capsys):
    monkeypatch.setattr(bundled, "EXPERIMENTS", tmp_path / "installed/experiments")
    assert runner.finished(moved, CurrentData()) is None
    assert "folder has changed" in capsys.readouterr().err


def test_paths_count_without_hashes(moved, capsys):
    (moved.folder / "data.json").unlink()
    assert runner.finished(moved, CurrentData()) is None
    assert "folder has changed" in capsys.readouterr().err


def test_sweep_of_another_project_is_refused(tmp_path, monkeypatch):
    old = lay_out_grid(project(tmp_path / OLD), [], parse_axes(["seed=1,2"]))
    new = lay_out_grid(project(tmp_path / NEW), [], parse_axes(["seed=1,2"]))
    record = SimpleNamespace(keys=old.keys, base=base_of(old), points=(), tuning=None)
    monkeypatch.setattr("hearsay.sweeps.points.folder.read_record", lambda _: record)
    (tmp_path / "sweep.json").touch()
    with pytest.raises(BadInput, match=r"another sweep \(folder"), SweepFolder.open(tmp_path, new):
        pass
