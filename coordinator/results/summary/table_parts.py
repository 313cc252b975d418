"""Shared parts of the tables in a terminal: alignment, missing numbers, and rows grouped under headings."""

import re
from collections.abc import Container, Mapping, Sequence
from functools import partial

from rich.table import Table

HEADING = "bold"
"""Style of the row that names a group."""
MAX_WITH_DECIMALS = 1e9
"""Size from which a number, such as a diverging loss, gets an exponent instead of fixed decimals."""

left_table = partial(Table, title_justify="left", caption_justify="left")
"""Creates a table whose title and caption are aligned to the left."""


def fitting_form(value: float, form: str) -> str:
    """Return the given format, or one with an exponent if the number is too large for its decimals."""
    is_too_long = re.fullmatch(r"\.[1-9]f", form) and abs(value) >= MAX_WITH_DECIMALS
    return ".4g" if is_too_long else form


def number_text(value: float, form: str) -> str:
    """Format a number that may be huge."""
    return format(value, fitting_form(value, form))


def or_dash(value: float | None, form: str = "") -> str:
    """Format a number; a missing one is a dash."""
    return "-" if value is None else number_text(value, form)


def with_values(cells: Mapping[str, Sequence[str]]) -> dict[str, Sequence[str]]:
    """Return the named rows or columns in which some cell is neither a dash nor empty."""
    return {name: texts for name, texts in cells.items() if set(texts) - {"-", ""}}


def add_columns_(table: Table, columns: Mapping[str, Sequence[str]], *, left: Container[str] = ()) -> None:
    """Fill a table with the columns that have values; left: those that are aligned to the left."""
    shown = with_values(columns)
    for name in shown:
        table.add_column(name, justify="left" if name in left else "right")
    for row in zip(*shown.values(), strict=True):
        table.add_row(*row)


def add_groups_(table: Table, groups: Mapping[str, Mapping[str, Sequence[str]]]) -> None:
    """Add a section for each group: its heading, then its rows. Those without a value are left out."""
    for heading, rows in groups.items():
        if shown := with_values(rows):
            table.add_row(heading, style=HEADING)
            for label, values in shown.items():
                table.add_row(f"  {label}", *values)
            table.add_section()
