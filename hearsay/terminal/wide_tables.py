"""Splits tables that are too wide for the terminal, where their numbers would be cut or folded."""

from rich.cells import cell_len
from rich.table import Column, Table

_FRAME = 3
"""Characters that a column needs besides its text: padding on both sides, and a border."""


def fitted(table: Table, width: int, *, num_keys: int) -> list[Table]:
    """Return the table, or parts of it that fit a width; each part repeats the first num_keys columns."""
    if 1 + sum(_width(column, wraps=False) + _FRAME for column in table.columns) <= width:
        return [table]
    keys = table.columns[: min(num_keys, len(table.columns) - 1)]
    parts: list[list[Column]] = []
    for column in table.columns[len(keys) :]:
        if parts and 1 + sum(_width(one) + _FRAME for one in (*keys, *parts[-1], column)) <= width:
            parts[-1].append(column)
        else:
            parts.append([column])
    tables = [_with_columns(table, [*keys, *part]) for part in parts]
    tables[0].title, tables[-1].caption = table.title, table.caption
    return tables


def _width(column: Column, *, wraps: bool = True) -> int:
    """Return the width that keeps all cells whole; wraps: whether the header may break between words."""
    header = str(column.header).split() if wraps else str(column.header).splitlines()
    lines = (line for cell in column.cells for line in str(cell).splitlines())
    return max(map(cell_len, (*header, *lines)), default=1)


def _with_columns(table: Table, columns: list[Column]) -> Table:
    part = Table(title_justify=table.title_justify, caption_justify=table.caption_justify)
    for column in columns:
        part.add_column(column.header, justify=column.justify, overflow="fold", max_width=_width(column))
    for row, cells in zip(table.rows, zip(*(column.cells for column in columns), strict=True), strict=True):
        part.add_row(*cells, end_section=row.end_section)
    return part
