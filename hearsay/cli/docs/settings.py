"""Explains settings in the terminal, by their help texts."""

import json
from collections.abc import Sequence

from hearsay.cli.docs.conditions import describe, when_of
from hearsay.cli.docs.wrapping import MAX_WIDTH, labelled, wrap
from protocol.experiment.base.custom_component import CUSTOM, PART_KEYS
from protocol.experiment.files.descriptions import choices, description, summary
from protocol.experiment.files.fields import all_fields, limits_of, settings_of

_MAX_IN_FULL = 3
"""More settings of one name, such as `kind`, get a line each."""


def explain_settings(keys: Sequence[str], width: int = MAX_WIDTH) -> str:
    """Return the help on some settings or sections."""
    if len(keys) > _MAX_IN_FULL:
        return _overview(keys, width)
    return "\n\n".join(_section(key, width) if settings_of(key) else _setting(key, width) for key in keys)


def _section(key: str, width: int) -> str:
    return "\n".join([f"[{key}]", *wrap(description(key), width, "  "), _overview(settings_of(key), width)])


def _overview(keys: Sequence[str], width: int) -> str:
    lines = labelled([(key, summary(key)) for key in keys], width)
    return "\n".join([*lines, *wrap(f"`hearsay docs {keys[0]}` explains one of them.", width)])


def _setting(key: str, width: int) -> str:
    field = all_fields().get(key)
    values = choices(key)
    if key in PART_KEYS:
        values.append(f"or your own {CUSTOM}")
    facts = []
    if field is not None and not field.is_required() and field.default is not None:
        facts.append(f"Default: {_as_toml(field.default)}.")
    if field is not None and (limits := limits_of(field)):
        facts.append(f"Numbers: {limits}.")
    if values:
        facts.append(f"Choices: {', '.join(values)}.")
    section, _, name = key.rpartition(".")
    if not section:
        usage = f"Write {name} = VALUE before the first section, or --set {key}=VALUE."
    elif all_fields()[section].default == ():
        usage = f"Write {name} = VALUE under [[{section}]]."
    else:
        usage = f"Write {name} = VALUE under [{section}], or --set {key}=VALUE."
    lines = wrap(key, width) + _description(key, width)
    return "\n".join(lines + wrap(" ".join(facts), width, "  ") + wrap(usage, width, "  "))


def _as_toml(value: object) -> str:
    return json.dumps(value).replace("Infinity", "inf")


def _description(key: str, width: int) -> list[str]:
    if (when := when_of(key)) is None:
        return wrap(description(key), width, "  ")
    name = key.rpartition(".")[2]
    sentence, cases = describe(when.conditions(), key.removesuffix(name))
    lines = wrap(description(key).removesuffix(when.help(name)) + sentence, width, "  ")
    for case in cases:
        lines += wrap(case, width, "  • ")
    return lines + wrap(when.exception(), width, "  ")
