"""Objects that release 0.5 stored still load, and keep their hash, although modules have moved."""

from importlib.util import find_spec

import pytest

import hearsay
from hearsay.objects.identity import identity
from hearsay.planning.plan import Plan
from protocol.components.moved_modules import MOVED, current_module, former_module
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
