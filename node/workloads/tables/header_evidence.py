"""Whether the supposed header of a table may be a row of data, whose cells must not leave the device."""

import re
from itertools import islice

from node.workloads.tables.cells import Cells
from node.workloads.tables.layout import is_value
from node.workloads.tables.notation import NO_NUMBER

_MAX_COLUMNS = 200
_HEAD_ROWS = 20
_PLACEHOLDER = re.compile(r"\W*$|(unk|unknown|missing|none|not|pending|refused|tbd)\b|[<>~]", re.IGNORECASE)
"""What people write in place of a number."""


def has_certain_header(cells: Cells) -> bool:
    """Return whether the names of the columns cannot be cells.

    In a text file or sheet, that needs a word above a column of numbers, and no name that looks like a cell.
    """
    if cells.unit != "line" or not cells.has_header:
        return True
    names = list(islice(cells.columns, _MAX_COLUMNS))
    if any(_looks_like_cell(cells, name) for name in names):
        return False
    words = [name for name in names if name.lower() not in NO_NUMBER and not _PLACEHOLDER.match(name)]
    return any(_has_numbers(cells, name) for name in words)


def has_row_as_header(cells: Cells, label: str) -> bool:
    """Return whether the name of the label was found only because a row has it as a cell, as with `y`."""
    if cells.unit != "line" or is_value(label) or not _looks_like_cell(cells, label):
        return False
    others = [name for name in islice(cells.columns, _MAX_COLUMNS) if name != label]
    return any(_looks_like_cell(cells, name) for name in others)


def _looks_like_cell(cells: Cells, name: str) -> bool:
    return is_value(name) or (cells.is_text(name) and cells.columns[name].index(name).as_py() >= 0)


def _has_numbers(cells: Cells, name: str) -> bool:
    head = cells.columns[name][:_HEAD_ROWS].to_pylist()
    return 2 * sum(is_value(str(cell)) for cell in head) > len(head)
