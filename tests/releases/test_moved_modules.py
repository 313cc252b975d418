"""Stored objects and components still load, and objects keep their hash, although modules have moved."""

import sys
from importlib import import_module
from importlib.util import find_spec

import pytest

import hearsay
from hearsay import language
from hearsay.objects.identity import identity
from hearsay.planning.plan import Plan
from protocol.components.moved_modules import MOVED, MOVED_FUNCTIONS, current_module, former_module
from protocol.components.objects import load_object, read_header
from tests.support import ROOT


def test_object_that_names_a_former_module_loads(tmp_path):
    stored = next(ROOT.glob("tests/releases/stored/format4/objects/run/task-*.object"))
    header = read_header(stored).model_copy(update={"python": "", "is_instance": True})
    pickled = b"ccoordinator.sweep.points.intervals\nestimate\n."
    file = tmp_path / "estimate.object"
    file.write_bytes(header.model_dump_json().encode() + b"\n" + pickled)
    _, create = load_object(file)
    assert create() is hearsay.estimate


def test_hash_of_moved_names_is_that_of_the_release():
    assert identity([hearsay.estimate, hearsay.Estimate, hearsay.paper_style, Plan]) == "8fc2cc9b11e7"


@pytest.mark.parametrize("former", MOVED)
def test_former_name_leads_to_an_existing_module_and_back(former):
    assert find_spec(current_module(former))
    assert former_module(current_module(former)) == former


def test_hash_of_the_language_models_is_that_of_the_release():
    assert identity([getattr(language, name) for name in language.__all__]) == "33b39a17e354"


@pytest.mark.parametrize(
    "former",
    [
        "node.learning.language.deepseek",
        "node.learning.data.source",
        "node.learning.model.vit",
        "node.learning.tables.store",
        "node.learning.tasks",
    ],
)
def test_former_import_gives_the_current_module(former):
    module = import_module(former)
    assert module is import_module(current_module(former))
    assert module.__name__ == module.__spec__.name == current_module(former)


@pytest.mark.parametrize("former", MOVED_FUNCTIONS)
def test_former_module_still_offers_its_function(former):
    module, _, name = former.rpartition(".")
    assert getattr(import_module(module), name).__module__ == MOVED_FUNCTIONS[former]
    assert not hasattr(import_module(module), "nothing")


def test_former_package_has_modules_that_moved_elsewhere():
    scope = {}
    exec("from node.learning.data import datasets, source", scope)  # noqa: S102
    assert scope["datasets"].__name__ == "node.workloads.data.datasets"
    assert scope["source"].__name__ == "node.learning.source"


def test_module_that_a_second_thread_gets_during_the_import_has_all_names(monkeypatch):
    former = "node.learning.language.rewards"
    seen = []

    def import_current(name):
        seen.append(sys.modules.get(former))
        return import_module(name)

    monkeypatch.delitem(sys.modules, former, raising=False)
    monkeypatch.setattr("protocol.components.moved_modules.import_module", import_current)
    import_module(former)
    assert seen[-1].last_number is language.last_number


def test_module_that_never_existed_is_missing_under_the_imported_name():
    with pytest.raises(ModuleNotFoundError, match=r"node\.learning\.language\.nothing"):
        import_module("node.learning.language.nothing")
