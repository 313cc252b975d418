"""Finished points are kept after a move, and by another installation, or a note says why they run again."""

import shutil
from dataclasses import replace

import pytest

from coordinator.launch.same_data import CurrentData
from coordinator.launch.scripts.user_script import UserScript
from coordinator.results.folder.run_folder import store_experiment
from hearsay.sweeps.points import runner
from hearsay.sweeps.points.axes import parse_axes
from hearsay.sweeps.points.folder import SweepFolder
from hearsay.sweeps.points.grid import lay_out_grid
from hearsay.sweeps.points.inputs import recorded
from hearsay.sweeps.points.record import make_record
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


STUDY = """\
[model]
kind = "net.py:build"
start_from = "first.safetensors"
prior = "{folder}/prior.txt"
"""
FILES = {
    "net.py": "def build(prior): ...",
    "first.safetensors": "weights",
    "prior.txt": "0.5",
    "train.py": "",
    "größen.csv": "rows",
}


def study(folder, *, has_script=False):
    """Write the experiment file of a project, with one absolute path; return its grid and its only point."""
    script = UserScript(("python", f"{folder}/train.py", f"--data={folder}/größen.csv"), folder)
    (folder / "e.toml").write_text('training.loop = "script"' if has_script else STUDY.format(folder=folder))
    grid = lay_out_grid(folder / "e.toml", [], parse_axes(["seed=1"]), script if has_script else None)
    return grid, runner.Point("", grid.points[0].experiment, folder / "out/points/seed=1", grid.script)


def begin_study(folder, *, has_script=False, is_finished=True):
    folder.mkdir()
    for name, text in FILES.items():
        (folder / name).write_text(text)
    grid, point = study(folder, has_script=has_script)
    SweepFolder.shared(folder / "out", grid).write(make_record(grid, {}, ["points/seed=1"]))
    if is_finished:
        point.folder.mkdir(parents=True)
        with recorded(point.inputs(), point.folder, 0):
            write_format(point.folder)
            store_experiment(point.folder, point.experiment, "r")
            (point.folder / "summary.json").write_text(summary(run_dir=str(point.folder)).model_dump_json())
            if grid.script:
                grid.script.write_record(point.folder)


@pytest.mark.parametrize(
    ("has_script", "file", "reason"),
    [
        (False, "net.py", "model.kind has changed"),
        (False, "first.safetensors", "the content of model.start_from has changed"),
        (False, "prior.txt", "the content of model.prior"),
        (True, "train.py", "the command or its files have changed"),
        (True, "größen.csv", "the content of"),
    ],
)
def test_copied_project_keeps_its_points_until_a_file_changes(tmp_path, capsys, has_script, file, reason):
    begin_study(tmp_path / "laptop", has_script=has_script)
    copy = shutil.copytree(tmp_path / "laptop", tmp_path / "cluster", copy_function=shutil.copyfile)
    grid, point = study(copy, has_script=has_script)
    SweepFolder.shared(copy / "out", grid)
    assert runner.finished(point, CurrentData()).run_id == "r"
    (copy / file).write_text(f"{FILES[file]}\nx = 1")
    assert runner.finished(point, CurrentData()) is None
    assert reason in capsys.readouterr().err


@pytest.mark.parametrize(("is_finished", "out"), [(True, "own/out"), (False, "own/out"), (True, "elsewhere")])
def test_sweep_of_another_project_is_refused(tmp_path, is_finished, out):
    """The other project has equal files, but its code may read further ones."""
    begin_study(tmp_path / "own", is_finished=is_finished)
    other = shutil.copytree(tmp_path / "own", tmp_path / "other", ignore=shutil.ignore_patterns("out"))
    out = (tmp_path / "own/out").rename(tmp_path / out)
    with pytest.raises(BadInput, match=r"another sweep \(folder"):
        SweepFolder.shared(out, study(other)[0])
