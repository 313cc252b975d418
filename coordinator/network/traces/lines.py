"""Splits the text of a trace into cells, whatever separates them."""

import csv
import re
import sys
from collections.abc import Iterator
from itertools import islice

from coordinator.network.cells import COMMENT, Row
from protocol.errors import BadInput

_SEPARATORS = ";\t|,"
"""In this order, since commas may be decimal commas beside any other."""
_NUM_SAMPLED = 100
_WORDS = re.compile(r'"([^"]*)"|(\d{4}-\d\d-\d\d \d\d?:\S+|\S+)')
"""Between spaces, a date and its time of day are one cell."""


def separator_of(text: str) -> str:
    """Return what separates the cells in most lines at the beginning; a space stands for any white space."""
    lines = [re.sub(r'"[^"]*"', "", line).strip(" ") for _, line in islice(_lines(text), _NUM_SAMPLED)]
    most = (one for one in _SEPARATORS if 2 * sum(line.count(one) > 1 for line in lines) >= len(lines))
    return next(most, " ")


def split_rows(text: str, separator: str, source: str) -> list[Row]:
    """Return the lines that have cells, without comments; raises BadInput that begins with source."""
    rows = []
    for number, line in _lines(text):
        try:
            cells = split_line(line, separator)
        except csv.Error as error:
            raise BadInput(f"{source}: line {number}: {error}; mend or remove this line") from error
        if any(cells) and not cells[0].startswith("# "):  # spreadsheets quote comments
            rows.append(Row(number, cells))
    return rows


def split_line(line: str, separator: str) -> list[str]:
    """Return the cells of a line; equal ones are one object, since traces have millions of them."""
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
    return [sys.intern(cell.strip()) for cell in cells]


def _lines(text: str) -> Iterator[tuple[int, str]]:
    for number, whole in enumerate(text.split("\n"), start=1):
        line = COMMENT.sub(r"\1", whole) if "#" in whole else whole
        if line.strip() and not line.lstrip().startswith(("%", "//")):
            yield number, line.lstrip("\ufeff")  # files that were joined have a mark each
