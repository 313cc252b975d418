"""Splits the text of a trace into cells, whatever separates them."""

import csv
import re
from collections.abc import Iterator
from itertools import islice

from coordinator.network.cells import COMMENT, CellRow
from protocol.errors import BadInput

_SEPARATORS = ";\t|,"
"""In this order, since commas may be decimal commas beside any other."""
_NUM_SAMPLED = 100
_LINE = re.compile("^.*", re.MULTILINE)
_WORDS = re.compile(r'"([^"]*)"|(\d+[-/.]\w+[-/.]\d+ \d\d?:\S+(?: [AP]M\b)?|\S+)')
"""Between spaces, a date and its time of day are one cell."""


def head_of(text: str) -> str:
    """Return the first lines of a text, from which its format follows."""
    return "".join(f"{line[0]}\n" for line in islice(_LINE.finditer(text), _NUM_SAMPLED))


def separator_of(text: str, *, inline_comments: bool = True) -> str:
    """Return what separates the cells in most lines at the beginning; a space stands for any white space."""
    sampled = islice(_lines(text, inline_comments), _NUM_SAMPLED)
    lines = [re.sub(r'"[^"]*"', "", line).strip(" ") for _, line in sampled]
    most = (one for one in _SEPARATORS if 2 * sum(line.count(one) > 1 for line in lines) >= len(lines))
    return next(most, " ")


def split_rows(text: str, separator: str, source: str, *, inline_comments: bool = True) -> Iterator[CellRow]:
    """Yield the lines that have cells, without comments; raises BadInput that begins with source."""
    for number, line in _lines(text, inline_comments):
        try:
            cells = split_line(line, separator)
        except csv.Error as error:
            raise BadInput(f"{source}: line {number}: {error}; correct or remove this line") from error
        if any(cells) and not cells[0].startswith("# "):  # spreadsheets quote comments
            yield CellRow(number, cells)


def split_line(line: str, separator: str) -> list[str]:
    """Return the cells of a line."""
    if line.count(separator) < 2:  # lines that are typed by hand may mix separators
        line, separator = re.sub(r"[;|]" if separator in ";\t|" else r"[;|,]", " ", line), " "
    elif separator == " " and re.search(r"[,;]\s", line):
        line = re.sub(r"[,;]\s", " ", line)
    if separator == " ":
        cells = [quoted or word for quoted, word in _WORDS.findall(line)]
    elif '"' in line:
        cells = next(csv.reader([line], delimiter=separator, skipinitialspace=True))
    else:
        cells = line.split(separator)
    return [cell.strip() for cell in cells]


def _lines(text: str, inline_comments: bool) -> Iterator[tuple[int, str]]:
    for number, found in enumerate(_LINE.finditer(text), start=1):
        whole = found[0]
        has_comment = "#" in whole if inline_comments else whole.lstrip().startswith("#")
        line = COMMENT.sub(r"\1", whole) if has_comment else whole
        if line.strip() and not line.lstrip().startswith(("%", "//")):
            yield number, line.lstrip("\ufeff")  # files that were joined have a mark each
