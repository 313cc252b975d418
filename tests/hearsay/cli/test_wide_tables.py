"""Tables that are wider than the terminal."""

from io import StringIO

import pytest
from rich.table import Table

from hearsay.terminal.console import plain_console
from hearsay.terminal.wide_tables import fitted

VALUES = [f"0.{k}2345 ± 0.01" for k in range(8)]


@pytest.mark.parametrize(("width", "num_parts"), [(60, 4), (80, 3), (120, 2), (200, 1)])
def test_numbers_stay_whole_beside_their_key(width, num_parts):
    table = Table("radio.tx_power_dbm", *["simulated time (s)"] * 8, title="title", caption="caption")
    table.add_row("-10", *VALUES)
    console = plain_console(file=StringIO(), width=width)
    console.print(*fitted(table, width, num_keys=1))
    text = console.file.getvalue()
    rows = [line.strip("│ ").split("│") for line in text.splitlines() if line.startswith("│")]
    assert [row[0].strip() for row in rows] == ["-10"] * num_parts
    assert [cell.strip() for row in rows for cell in row[1:]] == VALUES
    assert [text.count(word) for word in ("title", "caption", "radio.tx_power_dbm")] == [1, 1, num_parts]
