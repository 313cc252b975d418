"""The fields of an experiment's sections, with the values that they accept."""

from collections.abc import Iterable, Iterator, Mapping
from functools import cache
from typing import Literal, get_args, get_origin

from pydantic import BaseModel
from pydantic.fields import FieldInfo

from protocol.experiment.base.section import Section
from protocol.experiment.experiment import Experiment


def fields_in(section: object) -> Mapping[str, FieldInfo]:
    """Return the fields of a section by name; none for anything else."""
    return section.model_fields if isinstance(section, type) and issubclass(section, BaseModel) else {}


def table_of(annotation: object) -> object:
    """Return the section of a list of tables, such as `[[fault]]`; anything else as it is."""
    return next((arg for arg in get_args(annotation) if fields_in(arg)), annotation)


@cache
def all_fields() -> Mapping[str, FieldInfo]:
    """Return the field of every setting and section by its dotted name, such as `radio.phy.kind`."""
    return dict(_fields_below(Experiment, ""))


def _fields_below(section: object, prefix: str) -> Iterator[tuple[str, FieldInfo]]:
    for name, field in fields_in(section).items():
        if name == "options":  # a file has them under their own names
            continue
        yield prefix + name, field
        if isinstance(field.default, Section) or (field.default == () and not prefix):
            yield from _fields_below(table_of(field.annotation), f"{prefix}{name}.")


def settings_of(section: str) -> list[str]:
    """Return the dotted names directly below a section; none for a setting."""
    return [key for key in all_fields() if key.rpartition(".")[0] == section]


def settings_in(
    table: Mapping[str, object], section: object = Experiment, prefix: str = ""
) -> Iterator[tuple[str, object]]:
    """Yield the dotted key and the value of each setting in nested tables."""
    fields = fields_in(section)
    for name, value in table.items():
        if isinstance(value, dict) and name in fields and fields_in(fields[name].annotation):
            yield from settings_in(value, fields[name].annotation, f"{prefix}{name}.")
        else:
            yield f"{prefix}{name}", value


def names_key(keys: Iterable[str], *wanted: str) -> bool:
    """Say whether keys contain one of the wanted keys or its section."""
    prefixes = tuple([f"{name}." for name in keys])
    return any(f"{key}.".startswith(prefixes) for key in wanted)


def choices_of(annotation: object) -> list[str]:
    """Return the words that a field accepts."""
    if get_origin(annotation) is Literal:
        return [str(word) for word in get_args(annotation)]
    return [word for inner in get_args(annotation) for word in choices_of(inner)]


def limits_of(field: FieldInfo) -> str:
    """Return the range of a field, built from its constraints."""
    signs = {"gt": ">", "ge": ">=", "lt": "<", "le": "<="}
    metadata = [*field.metadata, *_metadata_in(field.annotation)]
    bounds = [
        f"{sign} {bound:g}" if isinstance(bound, float) else f"{sign} {bound}"
        for limit in metadata
        for name, sign in signs.items()
        if (bound := getattr(limit, name, None)) is not None
    ]
    finite = any(getattr(limit, "allow_inf_nan", None) is False for limit in metadata)
    return " and ".join(dict.fromkeys(["finite", *bounds] if finite else bounds))


def _metadata_in(annotation: object) -> Iterator[object]:
    """Yield the constraints on the members of a union, such as a number or a word."""
    for arg in get_args(annotation):
        if isinstance(arg, FieldInfo):
            yield from arg.metadata
        yield from _metadata_in(arg)
