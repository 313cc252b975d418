"""Explains settings in the terminal, by their help texts."""

import json
import textwrap
from collections.abc import Sequence

from protocol.experiment.base.custom_component import CUSTOM, PART_KEYS
from protocol.experiment.files.descriptions import choices, description, summary
from protocol.experiment.files.fields import all_fields, limits_of, settings_of

_WIDTH = 96
_MAX_IN_FULL = 3
"""More settings of one name, such as `kind`, get a line each."""


def explain_settings(keys: Sequence[str]) -> str:
    """Return the help on some settings or sections."""
    if len(keys) > _MAX_IN_FULL:
        return _overview(keys)
    return "\n\n".join(_section(key) if settings_of(key) else _setting(key) for key in keys)


def _section(key: str) -> str:
    return "\n".join([f"[{key}]", *_paragraphs(description(key)), _overview(settings_of(key))])


def _overview(keys: Sequence[str]) -> str:
    width = max(map(len, keys))
    room = _WIDTH - width - 4
    lines = [f"  {key:{width}}  {textwrap.shorten(summary(key), room, placeholder=' ...')}" for key in keys]
    return "\n".join([*lines, f"`hearsay docs {keys[0]}` explains one of them."])


def _setting(key: str) -> str:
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
    return "\n".join([key, *_paragraphs(description(key), " ".join(facts), usage)])


def _as_toml(value: object) -> str:
    return json.dumps(value).replace("Infinity", "inf")


def _paragraphs(*texts: str) -> list[str]:
    return [
        textwrap.fill(text, _WIDTH, initial_indent="  ", subsequent_indent="  ", break_on_hyphens=False)
        for text in texts
        if text
    ]
