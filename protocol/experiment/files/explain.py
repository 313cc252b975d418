"""Explains invalid settings: a line for each, with its name, its value, and one that would work."""

import re
import unicodedata
from collections.abc import Sequence
from typing import get_args

from pydantic import BaseModel, Tag, ValidationError
from pydantic.fields import FieldInfo
from pydantic_core import ErrorDetails

from protocol.experiment.base.custom_component import NUMERIC_PART
from protocol.experiment.base.refusal import Refusal, Refused
from protocol.experiment.base.section import Section
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.fields import all_fields, fields_in, limits_of, settings_of, table_of
from protocol.experiment.files.suggestions import (
    suggest_choice,
    suggest_for_section,
    suggest_key,
    suggest_list,
)
from protocol.stored.formats.settings import REMOVED_KEYS, renamed

UNITS = {
    "_hz": "Hz",
    "_dbm": "dBm",
    "_db": "dB",
    "_dbm_hz": "dBm/Hz",
    "_dbi": "dBi",
    "_w": "W",
    "_m_s": "m/s",
    "_s": "seconds",
    "seconds": "seconds",
    "joules": "J",
    "_m": "metres",
    "_bytes": "bytes",
    "nakagami_m": "",  # a shape, not metres
}
_UNION_TAGS = ("number", "word", "list", "own", "built-in", "file name")
_MAX_SHOWN = 60
"""Characters of a value or of an unknown name in a message."""
_MAX_LISTED = 10
"""Errors or names in a message; the others are only counted."""


def explain(error: ValidationError) -> list[str]:
    """Return one line for each invalid setting, and for each one that others rule out.

    Suggestions are slow, so lines that `listed` will omit have none.
    """
    faults = error.errors(include_url=False)
    inner = {fault["loc"][:length] for fault in faults for length in range(len(fault["loc"]))}
    # An invalid item makes its list invalid, too.
    shown = [fault for fault in faults if fault["loc"] not in inner or len(faults) == 1]
    return [line for k, fault in enumerate(shown) for line in _lines(fault, suggests=k < _MAX_LISTED)]


def invalid_keys(error: ValidationError) -> list[str]:
    """Return the keys with invalid values, and the sections with unknown keys: any key may be meant."""
    faults = [fault for fault in error.errors(include_url=False) if fault["type"] != "value_error"]
    places = [_named(fault["loc"])[: -1 if fault["type"] == "extra_forbidden" else None] for fault in faults]
    return [".".join(map(str, place)) for place in places]


def unknown_keys(error: ValidationError) -> list[str]:
    """Return the keys that are neither settings nor options of a custom component."""
    faults = error.errors(include_url=False)
    return [_dotted(_named(fault["loc"])) for fault in faults if fault["type"] == "extra_forbidden"]


def listed(errors: Sequence[str]) -> str:
    """Return a single error as it is, and of several their number and the first ones, each on a line."""
    if len(errors) == 1:
        return errors[0]
    more = [f"and {len(errors) - _MAX_LISTED:,} more"] if len(errors) > _MAX_LISTED else []
    return "\n  ".join([f"{len(errors):,} errors", *errors[:_MAX_LISTED], *more])


def _lines(fault: ErrorDetails, *, suggests: bool) -> list[str]:
    return [refusal.message for refusal in _refusals(fault)] or [_one_line(fault, suggests=suggests)]


def _refusals(fault: ErrorDetails) -> list[Refusal]:
    """Return the refusals of a section, which has one error for all of them."""
    cause = fault.get("ctx", {}).get("error")
    return cause.refusals if isinstance(cause, Refused) else []


def _one_line(fault: ErrorDetails, *, suggests: bool) -> str:
    loc = _named(fault["loc"])
    where = ".".join(str(part) for part in loc)
    if fault["type"] in ("extra_forbidden", "literal_error") and (line := _former(where, fault["input"])):
        return line
    if fault["type"] == "extra_forbidden":
        hint = f": {_suggest_key(loc, fault['input'])}" if suggests else ""
        return f"unknown setting {_shown(where)}{hint}"
    key = _dotted(loc)
    value = fault["input"]
    given = f"{where} = {_shown(fault['input'])}" if where else "the experiment"
    unit = unit_of(where)
    if fault["type"] == "missing":
        return f"{where}: is missing; set it"
    is_section = key == where and isinstance(getattr(all_fields().get(key), "default", None), Section)
    if fault["type"] == "model_type" or (fault["type"] == "no_boolean" and is_section):
        return _with_hint(f"{given}: expected a section with settings", suggest_for_section(key, value))
    if fault["type"] == "tuple_type" and settings_of(key):
        return f"{given}: expected a list of tables; in a file, write [[{key}]] with double brackets"
    if fault["type"] == "tuple_type":
        return f"{given}: expected a list, as in {suggest_list(value) or f'[{_shown(value)}]'}"
    if fault["type"] == "float_parsing" and key == NUMERIC_PART:
        return f"{given}: expected joules, a list of them, or a FILE:FUNCTION, which can read a table"
    if isinstance(value, dict) and key in settings_of(""):
        return f"{where}: is a setting, not a section; write {where} = VALUE before the first section"
    if fault["type"] == "string_pattern_mismatch" and fault["loc"][-1] == "own":
        return f"{given}: expected FILE:FUNCTION, as in net:build"
    if fault["type"] == "string_pattern_mismatch" and where == "name":
        return (
            f"{given}: must have 1 to 64 ASCII letters, digits, dots, hyphens or underscores, and begin "
            f"with a letter or digit; use {_folder_name(fault['input'])!r}"
        )
    if fault["type"] == "no_boolean":
        return f"{given}: {fault['msg']}"
    if fault["type"] == "literal_error":
        return _with_hint(f"{given}: expected {_choices(fault, key)}", suggest_choice(key, value))
    if fault["type"].startswith(("greater", "less", "finite")) and (limits := limits_of(_field_at(loc))):
        is_whole_model = key == "codec.packet_bytes" and fault["type"].startswith("less")
        remedy = '; to lose whole updates, set radio.loss_unit = "message"' if is_whole_model else ""
        return f"{given}: must be {limits} {unit}".rstrip() + remedy
    return f"{given}: {fault['msg'][:1].lower()}{fault['msg'][1:]}" + (f" [{unit}]" if unit else "")


def _former(key: str, value: object) -> str:
    """Return the line for a setting or a value that only earlier releases had; empty for any other."""
    if key in REMOVED_KEYS:
        return f"{key}: no longer exists; remove it"
    new_key, new_value = renamed(key, value)
    if new_value is not value:
        return f"{key} = {_shown(value)}: has been renamed; write {new_key} = {_shown(new_value)}"
    return f"{key}: has been renamed; write {new_key}" if new_key != key else ""


def _choices(fault: ErrorDetails, key: str) -> str:
    """Return the values that a setting with a choice of words accepts."""
    words = fault["ctx"]["expected"]
    if key == "resources.gpus":
        return f"a list of GPU numbers, such as [0, 1], or {words}"
    if key == "radio.packet_errors":
        return f"a file such as errors.csv, or {words}"
    if key == "aggregation.method":
        return f"{words}; named methods are set by `method`, outside of any section"
    if fault["loc"][-1] == "word" and "number" in _tags(_named(fault["loc"])):
        return f"a number without quotes, or {words}"
    return str(words)


def _suggest_key(location: tuple[int | str, ...], value: object) -> str:
    known = _section_at(location[:-1]).model_fields.keys() - {"options"}
    return suggest_key(_dotted(location[:-1]), str(location[-1]), known, value)


def _with_hint(line: str, hint: str) -> str:
    return f"{line}; {hint}" if hint else line


def _dotted(location: tuple[int | str, ...]) -> str:
    """Return the name of a setting without the indices of lists."""
    return ".".join(part for part in location if isinstance(part, str))


def _named(location: tuple[int | str, ...]) -> tuple[int | str, ...]:
    """Remove pydantic's union tags from the location of an error, so that only keys remain."""
    section: object = Experiment
    for number, part in enumerate(location):
        fields = fields_in(section)
        if part not in fields:
            return location[:number] + tuple(p for p in location[number:] if p not in _UNION_TAGS)
        section = fields[str(part)].annotation
    return location


def _shown(value: object) -> str:
    try:
        text = " ".join(repr(value).split())
    except ValueError:  # an integer of thousands of digits
        return "a number of thousands of digits"
    return text if len(text) <= _MAX_SHOWN else f"{text[: _MAX_SHOWN - 6]} [...]"


def _folder_name(name: str) -> str:
    """Return a valid name of an experiment that resembles an invalid one."""
    unaccented = "".join(one for one in unicodedata.normalize("NFKD", name) if not unicodedata.combining(one))
    return re.sub(r"[^A-Za-z0-9._-]+", "-", unaccented).strip("._-")[:64] or "experiment"


def _section_at(location: tuple[int | str, ...]) -> type[BaseModel]:
    section: type[BaseModel] = Experiment
    for part in location:
        if isinstance(part, int):  # one of several tables
            continue
        inner = table_of(section.model_fields[part].annotation)
        assert isinstance(inner, type)
        assert issubclass(inner, BaseModel)
        section = inner
    return section


def _field_at(location: tuple[int | str, ...]) -> FieldInfo:
    *sections, name = (part for part in location if isinstance(part, str))
    return _section_at(tuple(sections)).model_fields[name]


def _tags(location: tuple[int | str, ...]) -> set[str]:
    """Return the kinds of value that a field takes, such as a number or a word."""
    members = get_args(_field_at(location).annotation)
    return {one.tag for member in members for one in get_args(member) if isinstance(one, Tag)}


def unit_of(name: str) -> str:
    """Return the unit in a key's name; empty if it has none."""
    return UNITS.get(_unit_suffix(name), "")


def title_of(key: str) -> str:
    """Return a key as the title of a legend, as in `tx power (dBm)` for radio.tx_power_dbm."""
    section, _, name = key.rpartition(".")
    if name in ("seconds", "joules"):
        return f"{section} ({UNITS[name]})"
    words = section if name == "kind" else name
    unit, suffix = unit_of(words), _unit_suffix(words)
    if suffix.startswith("_"):
        words = words.removesuffix(suffix)
    return words.replace("_", " ") + (f" ({unit})" if unit else "")


def _unit_suffix(name: str) -> str:
    return max((suffix for suffix in UNITS if name.endswith(suffix)), key=len, default="")
