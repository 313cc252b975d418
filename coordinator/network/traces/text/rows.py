"""Keeps the rows of a trace in about the memory that they take in its file."""

from array import array
from collections.abc import Iterable, Iterator
from io import BytesIO

from coordinator.network.cells import CellRow


class Rows:
    """Rows in one buffer of text; as Python objects, they would take 20 times as much.

    Cells contain neither a line feed nor a null character, which `read_text` refuses.
    """

    def __init__(self, rows: Iterable[CellRow] = ()) -> None:
        self.lines = array("I")
        """The line of each row in its file."""
        self._text = BytesIO()
        for row in rows:
            self.append(row)

    def append(self, row: CellRow) -> None:
        """Add a row at the end."""
        self.lines.append(row.line)
        self._text.write(("\0".join(row.cells) + "\0\n").encode())

    def __len__(self) -> int:
        return len(self.lines)

    def __iter__(self) -> Iterator[CellRow]:
        return map(CellRow, self.lines, self._cells())

    def column(self, place: int) -> Iterator[str]:
        """Yield a cell of each row; it is empty if the row ends before it."""
        return (cells[place] if place < len(cells) else "" for cells in self._cells())

    def _cells(self) -> Iterator[list[str]]:
        return (line.decode().split("\0")[:-1] for line in BytesIO(self._text.getvalue()))
