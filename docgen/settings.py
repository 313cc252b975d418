"""The contents of settings.md, which follow from the JSON Schema of the experiment file."""

import json
import re
from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple, TypeAlias, get_args

from docgen.help_text import as_markdown, bullets, table
from hearsay.manual.settings import describe
from protocol.experiment.base.condition import Condition, When, alternatives
from protocol.experiment.base.custom_component import CUSTOM
from protocol.experiment.base.section import Section
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.fields import all_fields
from protocol.experiment.files.recipe_rules import RULES, Computed, Rule
from protocol.experiment.files.toml_file import schema

Schema: TypeAlias = dict[str, Any]

INTRODUCTION = """\
# Settings

This page lists the settings of an [experiment file](experiment.md): first the usual ones, and then all by
section. The setting `graph.kind` is written as `kind` in the section `[graph]`, or as
`--set graph.kind=complete`. In a terminal, `hearsay docs graph.kind` explains it.

## The usual settings

Most experiments need only these. A default holds where the file has no value, unless
[another setting decides it](#defaults-that-depend-on-other-settings)."""
USUAL = {
    "devices": "Number of devices",
    "rounds": "Number of rounds",
    "seed": "Seed of all random numbers",
    "method": "A named method, such as `dpsgd`, `fedavg` or `two_bits`",
    "data.kind": "Data set, such as `cifar10`, or your own `table` or `image_folder`",
    "data.file": "Path of your own data",
    "data.label": "Column of the labels in a table",
    "data.partition": "Split over the devices; `dirichlet` is non-IID",
    "data.dirichlet_alpha": "Smaller values make that split more skewed",
    "model.kind": "Architecture, such as `mlp`, `resnet20` or your `FILE:FUNCTION`",
    "model.start_from": "A trained model to start from",
    "training.local_steps": "Steps between two exchanges",
    "training.batch_size": "Samples per step",
    "training.learning_rate": "Learning rate",
    "training.optimiser": "`sgd`, `adamw` or your own",
    "training.evaluate_every": "Rounds between two evaluations",
    "graph.kind": "Topology, such as `ring`, `complete` or `geometric`",
    "aggregation.kind": "How models are averaged, such as by `gossip`, a `tree` or a `server`",
    "codec.kind": "Compression, such as `int8` or `top_k`",
    "radio.kind": "`digital`, `analog`, or `ideal` for links without errors",
    "radio.profile": "A real radio, such as `ble`, `wifi` or `lora`",
    "radio.tx_power_dbm": "Transmit power",
    "radio.fading": "Fading, such as `rayleigh` or `rician`",
    "radio.packet_loss": "A given probability of packet loss",
    "budget.joules": "Energy budget of each device",
}
"""The settings that `hearsay init`, the examples and the guides use most, each with its purpose."""
DEPENDENT = """\
## Defaults that depend on other settings

These rules apply in order, to the settings that you have neither written nor implied. A written value always
wins, even if it equals a default. A run and `hearsay plan` name the choices in a note. They join the
[recipe](experiment.md#recipes), so a choice that conflicts with your settings is dropped or replaced."""
NOTATION = f"""\
## Notation

The sections below list every setting as `name=default`.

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
    yield table(["setting", "default", "purpose"], map(_usual, USUAL))
    yield DEPENDENT
    yield table(["if", "the defaults are"], map(_rule, RULES))
    yield NOTATION
    yield "## Top level"
    yield "These settings precede the first section of the file."
    yield from _section("", Experiment, found, found["$defs"])


def _usual(key: str) -> list[str]:
    default = all_fields()[key].default if key in all_fields() else None
    link = f"[`{key}`](#{key.rpartition('.')[0] or 'top-level'})"
    return [link, "none" if default in (None, "") else f"`{_literal(default)}`", USUAL[key]]


def _rule(rule: Rule) -> list[str]:
    values = (
        f"`{key}`: {value.text}" if isinstance(value, Computed) else f"`{key}={_literal(value)}`"
        for key, value in rule.settings.items()
    )
    return [rule.when, ", ".join(values)]


def _section(prefix: str, model: type[Section], section: Schema, definitions: Schema) -> Iterator[str]:
    """Yield the settings of a section, followed by its subsections."""
    entries, subsections = [], []
    for name, setting in section["properties"].items():
        reference = setting.get("$ref") or setting.get("items", {}).get("$ref", "")
        if definition := definitions.get(reference.rpartition("/")[2]):
            kind: Any = model.model_fields[name].annotation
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
            entries.append(_entry(f"{head}: {text}", when, prefix))
    yield from (
        item.replace(":\n", ":\n\n", 1) for item in _grouped(entries, prefix)
    )  # paragraphs, with lists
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


def _entry(text: str, when: When | None, prefix: str) -> Entry:
    if when and when.also:  # an exception to all conditions, which therefore stay with it
        return Entry(_with_conditions(text, when.conditions(), prefix, when.exception()), [])
    return Entry(text, list(when.conditions()) if when else [])


def _with_conditions(text: str, conditions: Sequence[Condition], prefix: str, exception: str = "") -> str:
    sentence, cases = describe(conditions, prefix)
    if cases:
        return f"{text} {sentence}\n{bullets(cases)}\n\n{exception}".rstrip()
    return f"{text} {sentence} {exception}".rstrip()


def _grouped(entries: list[Entry], prefix: str) -> Iterator[str]:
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
            yield f"These settings apply only if {shared}:\n{bullets(_grouped(inner, prefix))}"
            entries = rest
        else:
            yield _with_conditions(text, conditions, prefix) if conditions else text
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
        case "object":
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
