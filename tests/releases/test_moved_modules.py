"""Stored objects and components still load, and objects keep their hash, although modules have moved."""

from importlib import import_module
from pkgutil import resolve_name

import pytest

import hearsay
from hearsay import language
from hearsay.objects.identity import identity
from hearsay.planning.plan import Plan
from node.learning import source
from node.workloads.data import datasets
from node.workloads.language import rewards
from node.workloads.models.build import build
from protocol.components.imports import import_file
from protocol.components.loader import find_custom, load
from protocol.components.moved_modules import MOVED, current_name, former_module
from protocol.components.objects import load_object, read_header
from tests.support import ROOT


@pytest.mark.parametrize(
    ("pickled", "expected"),
    [
        (b"ccoordinator.sweep.points.intervals\nestimate\n.", hearsay.estimate),
        (b"cnode.learning.model.flat_model\nbuild\n.", build),
        (b"ccloudpickle.cloudpickle\nsubimport\n(Vnode.learning.language.rewards\ntR.", rewards),
    ],
    ids=["moved module", "moved function", "reference to a module"],
)
def test_object_that_names_a_former_module_loads(tmp_path, pickled, expected):
    stored = next(ROOT.glob("tests/releases/stored/format4/objects/run/task-*.object"))
    header = read_header(stored).model_copy(update={"python": "", "is_instance": True})
    file = tmp_path / "estimate.object"
    file.write_bytes(header.model_dump_json().encode() + b"\n" + pickled)
    _, create = load_object(file)
    assert create() is expected


def test_hash_of_moved_names_is_that_of_the_release():
    assert identity([hearsay.estimate, hearsay.Estimate, hearsay.paper_style, Plan]) == "8fc2cc9b11e7"


@pytest.mark.parametrize("former", MOVED)
def test_former_name_leads_to_an_existing_module_and_back(former):
    assert resolve_name(current_name(former))
    assert former_module(current_name(former)) == former


def test_hash_of_the_language_models_is_that_of_the_release():
    assert identity([getattr(language, name) for name in language.__all__]) == "33b39a17e354"


def component(folder, source):
    (folder / "copy.py").write_text(source)
    return import_file(folder / "copy.py")


@pytest.mark.parametrize(
    ("statement", "expected"),
    [
        ("from node.learning.language.rewards import last_number as found", language.last_number),
        ("from node.learning.language.rewards import *; found = last_number", language.last_number),
        ("from node.learning.language import rewards as found", rewards),
        ("from node.learning.data import source, datasets as found", datasets),
        ("from node.learning.data import datasets, source as found", source),
        ("from node.learning.model.flat_model import FlatModel, build as found", build),
    ],
)
def test_copied_component_imports_from_a_former_module(tmp_path, statement, expected):
    assert component(tmp_path, statement).found is expected


def test_name_that_never_existed_is_missing(tmp_path):
    with pytest.raises(ImportError, match="cannot import name 'nothing'"):
        component(tmp_path, "from node.learning.language import nothing")


def test_setting_that_names_a_former_module_loads(tmp_path):
    name = find_custom("node.learning.language.rewards:last_number", tmp_path, "task.reward")
    assert load("task.reward", name) is language.last_number


def test_programs_cannot_import_a_former_module():
    with pytest.raises(ModuleNotFoundError):
        import_module("node.learning.language")
