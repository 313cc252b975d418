"""The contents of settings.md, which follow from the JSON Schema of the experiment file."""

import json
import re
from collections import Counter
from collections.abc import Iterator
from typing import Any, NamedTuple, TypeAlias, get_args

from docgen.help_text import as_markdown, bullets
from protocol.experiment.base.condition import Condition, When, alternatives, in_sentences
from protocol.experiment.base.custom_component import CUSTOM
from protocol.experiment.base.section import Section
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.toml_file import schema

Schema: TypeAlias = dict[str, Any]

INTRODUCTION = f"""\
# Settings

This page lists every setting of an [experiment file](experiment.md) as `name=default`. The setting
`radio.snr_db` is written as `snr_db` in the section `[radio]`, or as `--set radio.snr_db=10`.
In a terminal, `hearsay docs snr_db` explains it.

- Parentheses give the accepted values, unless the default and the description show them. A range includes
  both ends. A setting whose default is an integer takes only integers.
- The name of a quantity ends in its unit. `_m` is metres, `_w` watts and `_s` seconds: `_air_s` of simulated
  time, and `_wall_s` of wall-clock time.
- Many settings apply only under conditions, which stand at the end of their text, or above a list of the
  settings that share them. All conditions must hold, and the settings that they name must apply, too. A name
  without a dot is in the same section. Some settings also [exclude each other](combinations.md).
- `{CUSTOM}` names a [custom component](components.md), whose options are written in the same section.
- *Per device* means one number for all devices, a list with a number for each, or a range
  `{{low=1, high=2}}`, from which each device draws uniformly."""
_UNITS = {"db": "dB", "dbm": "dBm", "dbi": "dBi", "hz": "Hz", "m": "metres", "s": "seconds", "w": "watts"}
_SIGNS = {"minimum": "≥", "exclusiveMinimum": ">", "maximum": "≤", "exclusiveMaximum": "<"}


class Entry(NamedTuple):
    """The text of a setting, and the conditions that the text still lacks."""

    text: str
    conditions: list[Condition]


def blocks() -> Iterator[str]:
    """Yield the paragraphs of the page."""
    found = json.loads(schema())
    yield INTRODUCTION
    yield "## Top level"
    yield "These settings precede the first section of the file."
    yield from _section("", Experiment, found, found["$defs"])


def _section(prefix: str, model: type[Section], section: Schema, definitions: Schema) -> Iterator[str]:
    """Yield the settings of a section, followed by its subsections."""
    entries, subsections = [], []
    for name, setting in section["properties"].items():
        reference = setting.get("$ref") or setting.get("items", {}).get("$ref", "")
        if definition := definitions.get(reference.rpartition("/")[2]):
            kind = model.model_fields[name].annotation
            inner = next(one for one in (kind, *get_args(kind)) if one.__name__ == definition["title"])
            subsections += [
                f"## {prefix}{name}",
                as_markdown(f"{definition['description']} {setting.get('description', '')}"),
                *_section(f"{prefix}{name}.", inner, definition, definitions),
            ]
        elif name != "options":  # a file has them under their own names
            head = _head(prefix + name, setting, required=name in section.get("required", ()))
            when = model.when(name) if name in model.model_fields else None
            text = as_markdown(setting["description"].removesuffix(when.help(name) if when else ""))
            if unit := _UNITS.get(name.rpartition("_")[2]):  # which the name has
                text = re.sub(rf",? in {unit}(?=[.,])", "", text, count=1)
            entries.append(_entry(f"{head}: {text}", when))
    yield from (item.replace(":\n", ":\n\n", 1) for item in _grouped(entries))  # paragraphs, with lists
    yield from subsections


def _head(name: str, setting: Schema, *, required: bool) -> str:
    """Return the name and the default of a setting, with the values that its description does not name."""
    default, values = setting.get("default"), _values(setting)
    notes = [] if default is not None else ["required" if required else "no default"]
    if re.fullmatch(r"(`[^`]+`(, |$))+", values):
        words = values.split(", ")
        others = [
            word for word in words if word not in setting["description"].partition(" It applies only if")[0]
        ]
        if len(others) < len(words) - 1 or not others:
            others = [word for word in others if word != f"`{default}`"]
            values = f"also {', '.join(others)}" if others else ""
    elif default is not None and values in ("boolean", "string"):
        values = ""
    elif isinstance(default, int | float):  # its notation shows whether it is an integer
        is_integer = values.startswith("integer")
        default, values = default if is_integer else float(default), re.sub("^(integer|number) ?", "", values)
    head = f"**`{name}`**" if default is None else f"**`{name}={_literal(default)}`**"
    notes += [values] if values else []
    return f"{head} ({'; '.join(notes)})" if notes else head


def _entry(text: str, when: When | None) -> Entry:
    if when and when.also:  # an exception to all conditions, which therefore stay with it
        return Entry(f"{text} {in_sentences(when.conditions())} {when.exception()}", [])
    return Entry(text, list(when.conditions()) if when else [])


def _grouped(entries: list[Entry]) -> Iterator[str]:
    """Yield the text of each setting. Those that share a condition form a list below it."""
    while entries:
        counts = Counter(alternatives(one) for entry in entries for one in entry.conditions)
        text, conditions = entries[0]
        shared = max(map(alternatives, conditions), key=counts.__getitem__, default="")
        if counts[shared] > 1:
            inner: list[Entry] = []
            rest: list[Entry] = []
            for entry in entries:
                others = [one for one in entry.conditions if alternatives(one) != shared]
                (rest if others == entry.conditions else inner).append(Entry(entry.text, others))
            yield f"These settings apply only if {shared}:\n{bullets(_grouped(inner))}"
            entries = rest
        else:
            yield f"{text} {in_sentences(conditions)}" if conditions else text
            entries = entries[1:]


def _literal(value: object) -> str:
    """Return a value as TOML."""
    if isinstance(value, float):
        return re.sub(r"^-?\d+$", r"\g<0>.0", _number(value))
    return "inf" if value == "inf" else json.dumps(value)


def _values(setting: Schema) -> str:
    """Describe the values that a setting accepts."""
    if options := setting.get("oneOf") or setting.get("anyOf"):
        if any("$ref" in option for option in options):  # a number, a list or a range
            return ", ".join([f"{_values(options[0])} *per device*", *map(_values, options[3:])])
        return ", ".join(_values(option) for option in options if option.get("type") != "null")
    if choices := [setting["const"]] if "const" in setting else setting.get("enum"):
        return ", ".join(f"`{choice}`" for choice in choices)
    match setting["type"]:
        case "integer":
            return f"integer {_range(setting)}".strip()
        case "number":
            return _range(setting) or "number"
        case "boolean":
            return "boolean"
        case "array" if "prefixItems" in setting:
            return f"list of {len(setting['prefixItems'])}: {_values(setting['prefixItems'][0])}"
        case "array" if "$ref" in setting["items"]:
            return "tables"
        case "array":
            kind, items = "non-empty list" if setting.get("minItems") else "list", _values(setting["items"])
            return f"{kind}: {items}" if items != "string" or setting.get("minItems") else "strings"
    pattern = setting.get("pattern", "")
    return f"`{CUSTOM}`" if ":" in pattern else "`FILE.toml`" if "toml" in pattern else "string"


def _range(setting: Schema) -> str:
    if {"minimum", "maximum"} <= setting.keys():
        dash = " to " if setting["minimum"] < 0 else "\N{EN DASH}"
        return f"{_number(setting['minimum'])}{dash}{_number(setting['maximum'])}"
    return ", ".join(f"{sign}{_number(setting[key])}" for key, sign in _SIGNS.items() if key in setting)


def _number(value: float) -> str:
    """Format a number without rounding it, with an exponent if it is long."""
    if isinstance(value, int):
        return f"2^{value.bit_length() - 1}" if value > 10**9 and value.bit_count() == 1 else f"{value:,}"
    short = re.sub(r"e\+?(-?)0*", r"e\1", f"{value:g}")
    return short if float(short) == value else str(value)
