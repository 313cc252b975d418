"""Shared parts of the tables in a terminal: alignment, missing numbers, and rows grouped under headings."""

from collections.abc import Mapping, Sequence
from functools import partial

from rich.table import Table

HEADING = "bold"
"""Style of the row that names a group."""

left_table = partial(Table, title_justify="left", caption_justify="left")
"""Creates a table whose title and caption are aligned to the left."""


def or_dash(value: float | None, form: str = "") -> str:
    """Format a number; a missing one is a dash."""
    return "-" if value is None else format(value, form)


def add_groups_(table: Table, groups: Mapping[str, Mapping[str, Sequence[str]]]) -> None:
    """Add a section for each group that has rows: its heading, then each label with its values."""
    for heading, rows in groups.items():
        if rows:
            table.add_row(heading, style=HEADING)
            for label, values in rows.items():
                table.add_row(f"  {label}", *values)
            table.add_section()
