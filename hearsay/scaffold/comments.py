"""Lays out a new experiment file: the list of its recipe, and short comments from the help texts."""

import json
import re
from collections.abc import Sequence

from protocol.experiment.files.descriptions import summary

MAX_WORDS = 12
"""A setting whose summary is longer gets no comment; `hearsay docs` explains it."""
COLUMN = 26
LIST_COLUMNS = 100
RECIPE_COMMENT = "overridable defaults; do not edit values here"
SHORT_FOOT = "\n# `hearsay docs NAME` explains a setting, and `hearsay docs settings` lists all.\n"
FOOT = f"""{SHORT_FOOT}\
#   hearsay plan experiment.toml                      predict energy and time
#   hearsay run experiment.toml --compare isolated    run, and compare with local training
"""
_SETTING = re.compile(r"""([\w.]+) = ((?:"(?:[^"\\]|\\.)*"|'[^']*'|[^"'#])*)(?:# ?(.*))?""")


def commented(text: str, foot: str = FOOT) -> str:
    """Return an experiment file with a comment beside the first use of each setting that has none."""
    lines: list[str] = []
    section: list[str] = []
    explained: set[str] = set()
    has_custom_component = False
    for line in text.splitlines():
        if title := re.match(r"\[+([\w.]+)\]", line):
            section = [part for part in title[1].split(".") if part != "stage"]
            has_custom_component = False
        setting = _SETTING.fullmatch(line)
        if setting is None:
            lines.append(line)
            continue
        name, value, comment = setting.groups()
        key = ".".join([*section, name])
        is_custom = bool(re.match(r'\[?"\w+:\w+"', value))
        # Beside a custom component, a name such as `width` may be its option.
        may_be_option = has_custom_component and not is_custom
        if not (comment or may_be_option or key in explained or _ends_with_comment(lines)):
            comment = _comment(key)
        explained.add(key)
        has_custom_component |= is_custom
        assignment = f"{name} = {value.rstrip()}"
        lines.append(f"{assignment:{COLUMN}}  # {comment}" if comment else assignment)
    return "\n".join(lines) + "\n" + foot


def _ends_with_comment(lines: list[str]) -> bool:
    """Return whether the last line is a comment on the next setting, and not the head of the file."""
    return bool(lines) and lines[-1].startswith("#") and not all(line.startswith("#") for line in lines)


def _comment(key: str) -> str:
    words = summary(key)
    if len(words.split()) > MAX_WORDS:
        words = words.partition(", ")[0]
    if len(words.split()) > MAX_WORDS:
        return ""
    is_name = bool(re.match(r"\w[^a-z ]", words))  # as GPUs and K-factor
    return words if is_name else words[:1].lower() + words[1:]


def with_recipe_list(text: str, listed: Sequence[object]) -> str:
    """Return the text of an experiment with the list of its recipe before the first section."""
    if not listed:
        return text
    rows = [" "]
    for entry in listed:  # it may name a column, with spaces or quotes
        item = f" {json.dumps(entry, ensure_ascii=False)},"
        if len(rows[-1] + item) > LIST_COLUMNS:
            rows.append(" ")
        rows[-1] += item
    lines = "\n".join(rows)
    first_section = re.search(r"^\n*(#.*\n)*\[|\Z", text, re.MULTILINE)
    assert first_section
    start = first_section.start()
    return f"{text[:start]}recipe = [  # {RECIPE_COMMENT}\n{lines}\n]\n{text[start:]}"
