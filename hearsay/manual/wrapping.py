"""Wraps paragraphs and lists to a width, without dropping any text."""

import re
import textwrap
from collections.abc import Iterator, Sequence

MAX_WIDTH = 80
GLUE = "\N{NO-BREAK SPACE}"
"""A space at which a line ends only if it must."""
_MIN_TEXT_COLUMN = 16
"""Sentences are hard to read in a narrower column."""


def wrap(text: str, width: int, first: str = "", rest: str | None = None) -> list[str]:
    """Return the lines of a paragraph; first and rest precede the first line and the others."""
    rest = " " * len(first) if rest is None else rest
    room = width - len(rest)
    text = re.sub("`[^`]+`", lambda code: code[0].replace(" ", GLUE), text)
    words = (word if len(word) <= room else word.replace(GLUE, " ") for word in text.split(" "))
    lines = textwrap.wrap(
        " ".join(words), width, initial_indent=first, subsequent_indent=rest, break_on_hyphens=False
    )
    return [line.replace(GLUE, " ") for line in lines]


def labelled(rows: Sequence[tuple[str, str]], width: int) -> Iterator[str]:
    """Yield an indented list of names, each with its text beside it, or below it if there is no room."""
    longest = max(len(name) for name, _ in rows)
    for name, text in rows:
        label = f"  {name:{longest}}  "
        if width - len(label) >= _MIN_TEXT_COLUMN:
            yield from wrap(text, width, label)
        else:
            yield from wrap(name, width, "  ")
            yield from wrap(text, width, "    ")
