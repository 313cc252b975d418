"""Scripts, sites, policies and Python objects of release 0.4 open, report, predict and resume."""

import marshal
import shutil
import sys
from importlib import import_module
from pathlib import Path

import pytest

import hearsay
from protocol.components.imports import import_file
from protocol.components.objects import PYTHON, load_object
from tests.support.runs import contents
from tests.support.stored_study import (
    assert_predicts,
    assert_reports_as_written,
    assert_resumed,
    assert_same_models,
    copy_study,
    finish,
    join,
)

STORED = Path(__file__).with_name("stored") / "format4"


@pytest.fixture
def study(tmp_path):
    return copy_study(STORED, tmp_path)


@pytest.mark.parametrize("name", ["script", "sites", "peers", "policy", "objects"])
def test_run_opens_and_reports_the_numbers_that_it_wrote(study, name):
    assert_reports_as_written(study, name)


@pytest.mark.parametrize("name", ["sites", "peers", "policy"])
def test_run_predicts_as_it_did(study, name):
    assert_predicts(study / name / "run", study / "site-0.csv", study / name / "probabilities.csv")


def test_objects_predict_when_they_are_passed_again(study, notes):
    folder, notebook = study / "objects/run", {"__name__": "__main__"}
    exec((study / "objects/notebook.py").read_text(), notebook)  # noqa: S102
    before, method = contents(folder), {"aggregation.method": notebook["Halfway"]}
    with pytest.raises(hearsay.BadInput, match=r'Halfway .* 3.11.*load\(DIR, objects={"aggregation.method"'):
        hearsay.load(folder).predict(notebook["x"])
    with pytest.raises(hearsay.BadInput, match=r"^task: differs from the object of the run"):
        hearsay.load(folder, task=lambda: None)
    run = hearsay.load(folder, task=notebook["task"], objects=method)
    assert_predicts(run.folder, notebook["x"], study / "objects/probabilities.csv")
    assert any("Smoothed takes the place of task-9fa906d6d066.object" in line for line in notes())
    assert contents(folder) == before


def test_object_loads_after_its_base_class_has_moved(monkeypatch, tmp_path):
    """The stored pickle gets today's bytecode, of an empty function."""
    stored = next(STORED.glob("objects/run/task-*.object")).read_bytes()
    (file := tmp_path / "task.object").write_bytes(stored.replace(b'"3.11"', f'"{PYTHON}"'.encode()))
    empty, loads = (lambda: None).__code__, marshal.loads
    monkeypatch.setattr(marshal, "loads", lambda data: empty if bytes(data) in stored else loads(data))
    monkeypatch.setitem(sys.modules, "node.moved", import_module(hearsay.Task.__module__))
    monkeypatch.setitem(sys.modules, "node.learning.task", None)
    for name in ("Task", "Samples"):
        monkeypatch.setitem(hearsay._MODULES, name, "node.moved")
    _, create = load_object(file)
    assert isinstance(create(), hearsay.Task)


def test_copies_of_shipped_components_still_import(tmp_path):
    """Run folders of `hearsay reproduce` have them, and they name internal modules."""
    copied = shutil.copytree(STORED / "copied", tmp_path / "copied")
    assert import_file(copied / "format_only.py").reward("1+2", "3", "3") == 1
    assert import_file(copied / "plain_alternatives.py").multi_head().layers


@pytest.mark.processes
def test_policy_resumes_with_its_memory(commands, study):
    finish(commands.start("resume", study / "policy/interrupted", "--no-figure"))
    assert_resumed(study / "policy")


@pytest.mark.processes
def test_resume_names_the_object_to_pass_and_keeps_the_run(commands, study):
    folder = study / "objects/interrupted"
    before = contents(folder)
    result = commands.run("resume", folder, "--no-figure")
    assert (result.returncode, len(result.stderr.splitlines())) == (2, 1), result.stderr
    assert "pass the object again in Python, as in hearsay.resume(DIR, " in result.stderr
    assert before.items() <= contents(folder).items()


@pytest.mark.processes
def test_objects_are_recognised_and_resume(commands, study):
    program = (study / "objects/notebook.py").read_text()
    program += "hearsay.resume('interrupted', data=data, task=task, objects={'aggregation.method': Halfway})"
    finish(commands.start(program=program, cwd=study / "objects"))
    assert_resumed(study / "objects")


@pytest.mark.long
@pytest.mark.processes
def test_script_continues_from_its_checkpoints(commands, forked_python, study):
    arguments = "launch", "network.toml", "--out=again", "--no-figure", "--", forked_python, "train.py"
    finish(commands.start(*arguments, cwd=study / "script"))
    assert_same_models(study / "script/again", study / "script/run")


@pytest.mark.long
@pytest.mark.processes
def test_sites_resume_with_their_invitations(commands, study):
    folder = study / "sites"
    finish(commands.start("predict", folder / "interrupted-1", study / "site-1.csv"))
    finish(*join(commands, folder), commands.start("resume", "interrupted", "--no-figure", cwd=folder))
    assert_resumed(folder)


@pytest.mark.long
@pytest.mark.processes
def test_sites_without_a_coordinator_resume_and_merge(commands, study):
    folder = study / "peers"
    finish(*join(commands, folder))
    for name in ("site", "interrupted"):
        finish(commands.start("report", f"{name}-0", f"{name}-1", "--out", name, cwd=folder))
        assert_same_models(folder / name, folder / "run")
        assert hearsay.load(folder / name).summary.valid
