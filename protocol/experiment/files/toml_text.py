"""Parses TOML that users have written."""

import json
import re
import tomllib
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import ClassVar, TypeAlias

from protocol.errors import BadInput
from protocol.experiment.files.custom_options import Table, Value
from protocol.host.storage.text_file import read_text

MAX_KEY_PARTS = 50
"""Nested sections of a key; the memory that tomllib needs grows with the square of their number."""
_KEY_PART = r"""(?:[\w-]++|"(?:[^"\\\n]|\\.)*+"|'[^'\n]*+')[ \t]*+\.[ \t]*+"""
_LONG_KEY = re.compile(rf"(?<![\w\\-])(?:{_KEY_PART}){{{MAX_KEY_PARTS}}}")
_HINTS = {
    r"(//|;).*": "comments begin with #",
    r"""["']?[\w.-]+["']? *:.*|.*= *\{.*["'\w] *:.*""": "write name = value, not name: value",
    r".*= *(None|null|nil)": "TOML has no empty value; leave the line out for the default",
    r".*[\u201c\u201d\u2018\u2019].*": 'text needs straight quotes: "',
    r'.*= *".*\\.*"': "write a path with / or in single quotes, since \\ begins an escape",
    r".*= *\(.*\)": "a list needs square brackets, as in [64, 64]",
    r".*[;,]": "leave out the last character of the line",
    r".*= *-?[\d.]+(, *[\d.]+)+": "write a number with a decimal point, or a list in square brackets",
    r".*= *-?(\.\d.*|\d+\.)": "a decimal point needs a digit on each side, as in 0.01",
    r".*= *-?\d[\d.]* *[A-Za-z%/]+": "write the number alone, in the unit that ends the setting's name",
}
"""Pattern of a line without its comment -> remedy."""
_MAX_LINE = 500
"""Longer lines are not written by hand, and would make the patterns slow."""


@dataclass(frozen=True)
class TomlText:
    """The text of an experiment file that is on no disk."""

    text: str
    parent: ClassVar = Path()
    """Folder in which its file names start."""

    def __str__(self) -> str:
        return "experiment"


TomlSource: TypeAlias = Path | TomlText


def parse_toml(text: str) -> Table:
    """Parse TOML; raises ValueError or RecursionError."""
    if long := _LONG_KEY.search(text):
        line = text.count("\n", 0, long.start()) + 1
        raise ValueError(f"line {line} has a dotted name of more than {MAX_KEY_PARTS} parts")
    return tomllib.loads(text)


def parse_value(text: str) -> Value:
    """Parse the value of an override. A bare word is a string, as in `--set graph.kind=ring`."""
    try:
        return parse_toml(f"value = {text}")["value"]
    except (ValueError, RecursionError):
        return text.strip()


def format_value(value: object) -> str:
    """Write a value of a TOML file in one line, as an override takes it."""
    match value:
        case dict():
            pairs = (f"{format_value(key)} = {format_value(inner)}" for key, inner in value.items())
            return f"{{{', '.join(pairs)}}}"
        case list():
            return f"[{', '.join(map(format_value, value))}]"
        case str() | bool():
            return json.dumps(value, ensure_ascii=False).replace("\x7f", r"\u007f")
        case _:
            return str(value)


def key_of(override: str) -> str:
    """Return the key of `KEY=VALUE`."""
    return override.partition("=")[0].strip()


def dotted_items(table: Mapping[str, object], prefix: str = "") -> Iterator[tuple[str, object]]:
    """Yield the values of nested tables with their dotted names."""
    for name, value in table.items():
        if isinstance(value, dict) and value:
            yield from dotted_items(value, f"{prefix}{name}.")
        else:
            yield prefix + name, value


def read_toml(path: TomlSource) -> Table:
    """Return the tables of a file; raises BadInput."""
    text = path.text if isinstance(path, TomlText) else read_text(path, str(path))
    try:
        return parse_toml(text)
    except (ValueError, RecursionError) as error:  # also too many digits, and too deep nesting
        raise BadInput(f"{path}: {explain_syntax(text, error)}") from error


def explain_syntax(text: str, error: Exception) -> str:
    """Return what is wrong with a text that tomllib has refused, with a remedy if the mistake is usual.

    Only a name and a bare word are quoted, since a file that is named by mistake may hold keys or data.
    """
    plain = f"not TOML: {error}"
    at = re.search(r"at line (\d+)", str(error))  # the error has no attribute for it before Python 3.14
    if not at:
        return plain
    *before, line = text.split("\n")[: int(at[1])]
    if len(line) > _MAX_LINE:
        return plain
    code = re.sub(r"""#[^"']*$""", "", line).strip()
    if _is_toml(line) and _is_toml("\n".join(before)):
        if code.startswith("["):
            return f"{plain}; this section exists already, so move these settings there"
        return f"{plain}; this setting has a value already, so remove one of the two lines"
    if hint := next((hint for pattern, hint in _HINTS.items() if re.fullmatch(pattern, code)), ""):
        return f"{plain}; {hint}"
    found = re.fullmatch(r"\s*([\w.]+)\s*=\s*([A-Za-z][\w./:-]*)\s*(#.*)?", line)
    if not found:
        return plain
    key, word, _ = found.groups()
    if word.lower() in ("true", "false", "inf", "nan"):
        return f"line {at[1]}: needs lower case: {key} = {word.lower()}"
    return f'line {at[1]}: text needs quotes: {key} = "{word}"'


def _is_toml(text: str) -> bool:
    try:
        tomllib.loads(text)
    except (ValueError, RecursionError):
        return False
    return True
