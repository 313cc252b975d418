"""Scripts, sites, policies and Python objects of release 0.4 open, report, predict and resume."""

import runpy
import shutil
import sys
from importlib import import_module
from pathlib import Path

import pytest

import hearsay
from protocol.components.imports import import_file
from protocol.components.objects import PYTHON, load_object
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
same_python = pytest.mark.skipif(PYTHON != "3.11", reason="the objects have bytecode of Python 3.11")


@pytest.fixture
def study(tmp_path):
    return copy_study(STORED, tmp_path)


@pytest.mark.parametrize("name", ["script", "sites", "peers", "policy", "objects"])
def test_run_opens_and_reports_the_numbers_that_it_wrote(study, name):
    assert_reports_as_written(study, name)


@pytest.mark.parametrize(
    "name", ["sites", "peers", "policy", pytest.param("objects", marks=[pytest.mark.optional, same_python])]
)
def test_run_predicts_as_it_did(study, name):
    x = runpy.run_path(f"{study}/objects/notebook.py")["x"] if name == "objects" else study / "site-0.csv"
    assert_predicts(study / name / "run", x, study / name / "probabilities.csv")


@pytest.mark.optional
@same_python
def test_object_loads_after_its_base_class_has_moved(monkeypatch):
    monkeypatch.setitem(sys.modules, "node.moved", import_module(hearsay.Task.__module__))
    monkeypatch.setitem(sys.modules, "node.learning.task", None)
    for name in ("Task", "Samples"):
        monkeypatch.setitem(hearsay._MODULES, name, "node.moved")
    _, create = load_object(next(STORED.glob("objects/run/task-*.object")))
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


@pytest.mark.optional
@same_python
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
