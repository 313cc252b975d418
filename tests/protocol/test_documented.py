"""Descriptions of fields from attribute docstrings, compared with pydantic's own."""

import pytest
from pydantic import Field
from pydantic._internal._docs_extraction import extract_docstrings_from_cls

from protocol.documented import Documented
from protocol.experiment.base.per_device import Uniform
from protocol.experiment.sections.runtime import Log
from protocol.wire.link_counts import LinkCounts


class Parent(Documented):
    """No field's text."""

    bare: int = 0
    inherited: int = 0
    """Two
    lines."""


class Child(Parent):
    """Inherits two fields."""

    explicit: int = Field(0, description="Given.")
    """Ignored."""


def described(model):
    return {name: one.get("description") for name, one in model.model_json_schema()["properties"].items()}


@pytest.mark.parametrize("model", [Uniform, Log, LinkCounts])
def test_descriptions_are_those_of_pydantic(model):
    assert described(model) == dict.fromkeys(model.model_fields) | extract_docstrings_from_cls(
        model, use_inspect=True
    )


def test_descriptions_are_inherited_and_explicit_ones_stay():
    assert described(Child) == {"bare": None, "inherited": "Two\nlines.", "explicit": "Given."}


def test_a_class_without_source_is_built_at_once():
    """Else each forked device would build it again."""
    model = type("InNotebook", (Parent,), {"__module__": "cell"})
    assert model.__pydantic_complete__
    assert described(model) == described(Parent)
