"""Wraps paragraphs and tables to a width, without dropping any text."""

import re
import textwrap
from collections.abc import Iterator, Sequence
from itertools import zip_longest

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


def table(rows: Sequence[Sequence[str]], width: int) -> list[str]:
    """Return a table whose first row is the header. If its columns do not fit, each row becomes a list."""
    for gap in ("  ", " "):
        if widths := _column_widths(rows, width - len(gap) * (len(rows[0]) - 1)):
            return list(_grid(rows, widths, gap))
    lines = []
    for row in rows[1:]:
        for number, (name, cell) in enumerate(zip(rows[0], row, strict=True)):
            if cell:
                lines += wrap(f"{name}: {cell}" if name else cell, width, "  " if number else "", "    ")
        lines.append("")
    return lines[:-1]


def _is_subheading(row: Sequence[str]) -> bool:
    return len(row) > 2 and not any(row[1:])


def _column_widths(rows: Sequence[Sequence[str]], room: int) -> list[int]:
    """Return widths that split no word; none if they exceed the room."""
    columns = list(zip(rows[0], *(row for row in rows[1:] if not _is_subheading(row)), strict=True))
    widths = []
    for column in columns:
        words = " ".join(column).split()
        widths.append(max(1, *map(len, words), *(min(len(cell), _MIN_TEXT_COLUMN) for cell in column[1:])))
    if sum(widths) > room:
        return []
    # Short cells get their whole width first, since they are usually names or numbers.
    wanted = [max(map(len, column[1:])) for column in columns]
    for limits in (wanted, [len(name) for name in rows[0]]):
        while sum(widths) < room and (narrow := [n for n, limit in enumerate(limits) if widths[n] < limit]):
            widths[min(narrow, key=widths.__getitem__)] += 1
    return widths


def _grid(rows: Sequence[Sequence[str]], widths: Sequence[int], gap: str) -> Iterator[str]:
    rule = gap.join("─" * width for width in widths)

    def lines_of(row: Sequence[str]) -> list[str]:
        cells = [wrap(cell, width) for cell, width in zip(row, widths, strict=True)]
        return [gap.join(map(str.ljust, line, widths)).rstrip() for line in zip_longest(*cells, fillvalue="")]

    yield from lines_of(rows[0])
    yield rule
    body = [wrap(row[0], len(rule)) if _is_subheading(row) else lines_of(row) for row in rows[1:]]
    is_spaced = any(len(lines) > 1 for lines in body)
    for number, lines in enumerate(body, start=1):
        if number > 1 and (is_spaced or _is_subheading(rows[number])):
            yield ""
        yield from lines
