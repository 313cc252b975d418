"""Explains the settings of an experiment file by their help texts, so that comments cannot become stale."""

import re
import textwrap
from typing import Literal, get_args, get_origin

from protocol.experiment.experiment import Experiment
from protocol.experiment.files import methods
from protocol.experiment.files.fields import fields_in
from protocol.experiment.files.profiles import catalogue

WIDTH = 100
FOOT = """
# All other settings have their defaults; `hearsay schema` lists them.
#   hearsay plan experiment.toml                      predict energy and time
#   hearsay run experiment.toml --compare isolated    run, and compare with local training
"""
SCRIPT_FOOT = "\n# All other settings have their defaults; `hearsay schema` lists them.\n"


def commented(text: str, foot: str = FOOT) -> str:
    """Return an experiment file with a comment above the first use of each key."""
    lines, section, explained = list[str](), list[str](), set[tuple[str, ...]]()
    has_custom_component = False
    for line in text.splitlines():
        if title := re.match(r"\[+([\w.]+)\]", line):
            section, has_custom_component = [part for part in title[1].split(".") if part != "stage"], False
        elif (name := re.match(r"([\w.]+) = ", line)) and (
            key := (*section, *name[1].split("."))
        ) not in explained:
            explained.add(key)
            is_custom = bool(re.search(r'= \[?"\w+:\w+"', line))
            # Beside a custom component, a key such as `width` may be its option.
            words = "" if has_custom_component and not is_custom else _help(key)
            if words and lines and lines[-1] and not lines[-1].startswith("["):
                lines.append("")
            lines += textwrap.wrap(words, WIDTH, initial_indent="# ", subsequent_indent="# ")
            has_custom_component |= is_custom
        lines.append(line)
    return "\n".join(lines) + "\n" + foot


def _help(key: tuple[str, ...]) -> str:
    """Return the help text of a key, with the words that it takes; empty for an unknown key."""
    if key == (methods.KEY,):
        return f"{methods.HELP} Built in: {', '.join(methods.METHODS)}."
    if ".".join(key) == catalogue.KEY:
        return catalogue.HELP
    kind: object = Experiment
    for name in key:
        if (field := fields_in(kind).get(name)) is None:
            return ""
        kind, text = field.annotation, field.description or ""
    words = _words(kind)
    return text if all(f"`{word}`" in text for word in words) else f"{text} Built in: {', '.join(words)}."


def _words(kind: object) -> list[str]:
    if get_origin(kind) is Literal:
        return [str(word) for word in get_args(kind)]
    return [word for inner in get_args(kind) for word in _words(inner)]
