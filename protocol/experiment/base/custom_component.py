"""Custom components: `kind = "FILE:FUNCTION"` stands wherever an experiment names a built-in part.

The function lies in the user's FILE.py beside the experiment file, or in an installed module FILE. Its
options stand in the same table as its name.
"""

from collections.abc import Mapping
from typing import Annotated, TypeAlias, TypeVar

from pydantic import BeforeValidator, Discriminator, Field, PlainSerializer, Tag
from pydantic_core import PydanticCustomError

CUSTOM = "FILE:FUNCTION"
"""Placeholder for any custom component."""

PARTS = {
    "data": ("kind", "partition", "encoder"),
    "model": ("kind",),
    "task": ("kind", "reward"),
    "training": ("optimiser", "schedule"),
    "graph": ("kind",),
    "mobility": ("kind",),
    "radio": ("path_loss", "fading", "transceiver", "channel"),
    "log": ("sinks",),
    "aggregation": ("method", "rule", "correction"),
    "codec": ("kind", "parameters"),
    "policy": ("kind",),
    "budget": ("harvest_joules",),
}
"""Section -> its keys that may name a custom component."""
PART_KEYS = tuple(f"{section}.{name}" for section, names in PARTS.items() for name in names)
NUMERIC_PART = "budget.harvest_joules"
"""The one of these keys that also takes numbers, lists and ranges."""

_BuiltIn = TypeVar("_BuiltIn")
Value: TypeAlias = "str | bool | int | float | tuple[Value, ...]"

CustomComponent: TypeAlias = Annotated[str, Field(pattern=r"^.+:[A-Za-z_]\w*$"), Tag("own")]
"""Name of a custom component."""
_BY_COLON = Discriminator(lambda value: "own" if isinstance(value, str) and ":" in value else "built-in")
OrCustom: TypeAlias = Annotated[Annotated[_BuiltIn, Tag("built-in")] | CustomComponent, _BY_COLON]
"""A built-in part or an own one, with one error message, not one for each."""


def is_custom(kind: object) -> bool:
    """Say whether a setting names a custom component; a list does if one of its items does."""
    if isinstance(kind, list | tuple):
        return any(map(is_custom, kind))
    return isinstance(kind, str) and ":" in kind


def _freeze(options: object) -> object:
    """Convert a table to pairs, so that an experiment can be hashed."""
    if isinstance(options, Mapping):
        return tuple((name, _frozen(value)) for name, value in options.items())
    return options


def _frozen(value: object) -> Value:
    if isinstance(value, list | tuple):
        return tuple(_frozen(inner) for inner in value)
    if not isinstance(value, str | bool | int | float):
        raise PydanticCustomError(
            "no_option", "an option of a custom component must be a string, a number, a boolean or a list"
        )
    return value


def _thawed(value: object) -> object:
    return [_thawed(inner) for inner in value] if isinstance(value, tuple) else value


def thaw(options: "Options") -> dict[str, object]:
    """Return options as a table, as the experiment file has them."""
    return {name: _thawed(value) for name, value in options}


Options: TypeAlias = Annotated[
    tuple[tuple[str, object], ...],
    BeforeValidator(_freeze),
    PlainSerializer(thaw, return_type=dict[str, object]),
]
"""Options of the custom components of a section: name and value of each."""
