"""Where the table is among the rows of a text file or a sheet: title, header, row names, footer."""

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import batched
from typing import NamedTuple

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from node.workloads.tables.cells import Cells, numbered_names, refuse_wide
from node.workloads.tables.notation import NO_NUMBER, decimal_marks
from protocol.data.dates import is_date
from protocol.data.spelling import listed, match_names, name_key
from protocol.errors import BadInput
from protocol.experiment.sections.learning import Data
from protocol.host.progress import report_progress

HEAD_ROWS = 200
MAX_FOOTER_ROWS = 10
_BLOCK_CELLS = 200_000
_TOTALS = ("total", "totals", "grand total", "sum", "average", "mean")


class Row(NamedTuple):
    """The cells of a line, counted from 1."""

    line: int
    cells: list[str]
    num_breaks: int = 0
    """Further lines that its quoted cells take."""

    @property
    def num_filled(self) -> int:
        """Number of cells that are not blank."""
        return sum(bool(cell.strip()) for cell in self.cells)

    @property
    def is_remark(self) -> bool:
        """Whether the line begins like a comment."""
        return bool(self.cells) and self.cells[0].startswith("#") and self.cells[0].lower() not in NO_NUMBER


@dataclass(frozen=True)
class Layout:
    """The names of a table's columns, and where its rows begin."""

    source: str
    names: list[str]
    header: Row | None
    first_line: int
    least_width: int
    """Cells that a row needs; later columns have no name, or are ignored."""
    has_title: bool

    def gather(self, rows: Iterable[Row]) -> Cells:
        """Return the cells of all rows; raises BadInput for a row with too few or too many."""
        skipped: list[int] = []
        body, lines = self._body(rows, skipped), list[int]()
        chunks: list[list[pa.Array]] = [[] for _ in self.names]
        for block in batched(body, max(100, _BLOCK_CELLS // len(self.names)), strict=False):
            report_progress()
            lines += [row.line for row in block]
            for chunk, texts in zip(chunks, zip(*(row.cells for row in block), strict=True), strict=True):
                chunk.append(pa.array(texts, pa.string()))
        cells = Cells(self.source, np.array(lines, np.int64))
        if skipped:
            cells.notes.append(f"left out as comments: line {listed(map(str, skipped), 5)}")
        return self.fill(cells, [pa.chunked_array(chunk, pa.string()) for chunk in chunks])

    def fill(self, cells: Cells, columns: Sequence[pa.ChunkedArray]) -> Cells:
        """Give the cells their columns, without repeated headers and a row of totals."""
        cells.unit, cells.has_header = "line", self.header is not None
        cells.add(self.names, columns)
        if self.header is None:
            cells.notes.append(f"has no header: line {self.first_line} is data")
        elif self.has_title:
            cells.notes.append(f"the header is line {self.header.line}; lines above it are left out")
        last = columns[0][-1].as_py() if len(cells.lines) > 2 else ""
        is_total = last.lower().strip(" :") in _TOTALS and pc.sum(pc.equal(columns[0], last)).as_py() == 1
        if is_total and any(_is_sum(column) for column in columns[1:]):
            cells.warnings.append(f"{cells.place(-1)} is left out as a row of totals")
            cells = cells.only(cells.lines < cells.lines[-1])
        return cells if all(map(is_value, cells.columns)) else cells.without(list(cells.columns))

    def _body(self, rows: Iterable[Row], skipped: list[int]) -> Iterator[Row]:
        width, footer = len(self.names), list[Row]()
        for row in rows:
            # A full row of empty cells stays, since a prediction has a result for each row.
            is_blank = (len(row.cells) < width or footer) and not row.num_filled
            if row.line < self.first_line or is_blank:
                continue
            fits = len(row.cells) >= self.least_width and not any(map(str.strip, row.cells[width:]))
            if fits and not footer:
                yield row if len(row.cells) == width else Row(row.line, (row.cells + [""] * width)[:width])
            elif not fits and (row.is_remark or (self.header and row.cells == self.header.cells)):
                skipped.append(row.line)
            elif (
                not fits
                and row.num_filled == 1
                and not is_value(row.cells[0])
                and len(footer) < MAX_FOOTER_ROWS
            ):
                footer.append(row)
            else:
                wrong = footer[0] if footer else row
                raise BadInput(
                    f"{self.source}: line {wrong.line} has {len(wrong.cells)} cells, and the table {width} "
                    "columns; give it a cell for each, quote cells that contain the separator, or set "
                    "data.header to the number of the header line"
                )
        skipped += [row.line for row in footer]


def head_of(rows: Iterable[Row], data: Data) -> list[Row]:
    """Return the first rows that are not blank, from the header on if `data.header` says where it is."""
    head, num_cells = [], 0
    for row in rows:
        if row.num_filled and (data.header == "auto" or row.line >= data.header):
            head.append(row)
            num_cells += len(row.cells)
        if len(head) >= HEAD_ROWS or (num_cells > _BLOCK_CELLS and len(head) > 5):
            break
    return head


def usual_width(head: Sequence[Row]) -> int:
    """Return the length of the rows that hold most cells."""
    widths = Counter(len(row.cells) for row in [row for row in head if not row.is_remark] or head)
    return max(widths, key=lambda width: (widths[width] > 1, widths[width] * width), default=0)


class OnlyHeader(BadInput):
    """A table has a header, but no rows."""


def find_layout(head: Sequence[Row], source: str, data: Data, expected: Sequence[str]) -> Layout:
    """Return the layout that the first rows show; expected: names by which the header is known."""
    if not head:
        raise BadInput(f"{source}: has no rows; give a header line, and a line for each sample")
    refuse_wide(max(len(row.cells) for row in head), source)
    start, has_header = _start(head, data, expected)
    body = head[start + has_header :]
    if not body:
        raise OnlyHeader(f"{source}: has no rows below the header in line {head[start].line}; add samples")
    width = usual_width(body)
    usual = [row.cells for row in body if len(row.cells) == width]
    ends_blank = not any(cells[-1].strip() for cells in usual)
    if has_header:
        names = [name.strip() for name in head[start].cells]
        if names[0] == "#" and len(names) == width + 1:  # numpy.savetxt
            names = names[1:]
        elif not match_names([*expected, *data.ignore, *data.categories, data.group, data.test], names[:1]):
            names[0] = names[0].removeprefix("# ")
        if len(names) == width - 1 and not ends_blank and _are_row_names([cells[0] for cells in usual]):
            names = ["", *names]  # R's write.table
        names += [""] * (ends_blank and len(names) == width - 1)
    else:
        names = numbered_names(width)
        if ends_blank and len(data.columns) == width - 1 > 0:  # each row ends in a separator
            names[-1] = ""
    ignored = set(match_names(data.ignore, names).values())
    least = max((k + 1 for k, name in enumerate(names) if name and k not in ignored), default=1)
    first_line = head[start].line + has_header * (1 + head[start].num_breaks)
    return Layout(source, names, head[start] if has_header else None, first_line, least, start > 0)


def _start(head: Sequence[Row], data: Data, expected: Sequence[str]) -> tuple[int, bool]:
    """Return the index of the table's first row, and whether that is a header."""
    if data.header not in ("auto", 0):
        return 0, True
    width = usual_width(head)
    filled = sorted(row.num_filled for row in head if len(row.cells) == width)
    least = filled[len(filled) // 2] / 2
    wide = [k for k, row in enumerate(head) if len(row.cells) >= width - 1 and row.num_filled > least]
    if data.header == "auto":
        named = [k for k in sorted({0, *wide[:20]}) if _has_name(head[k], head[k + 1 :], expected)]
        named = [k for k in named if k in wide] or [k for k in named if head[k].num_filled > 1]
        if named and not any(_is_sample(head[k], width) for k in wide if k < named[0]):
            return next(k for k in named if head[k].num_filled >= head[named[-1]].num_filled), True
    start = next((k for k in wide if not head[k].is_remark), wide[0])
    if data.header == "auto" and _differs(head[start], head[start + 1 :], are_named=bool(data.columns)):
        return start, True
    while start and len(head[start - 1].cells) == width and any(map(is_value, head[start - 1].cells)):
        start -= 1  # a sample with many gaps is no title
    return start, False


def _has_name(row: Row, below: Sequence[Row], expected: Sequence[str]) -> bool:
    """Return whether a row has an expected name that is no value of its column, as `y` among `y` and `n`."""
    names = [cell.removeprefix("# ").strip() for cell in row.cells]
    places = match_names(expected, names).values()
    if any(not is_value(names[k]) and not _recurs(row, below, k) for k in places):
        return True
    numbers = [int(name) for name in names if name.isdecimal() and len(name) < 9]  # 0, 1, 2, or years
    return bool(places) and len(numbers) > max(1, len(names) - 2) and numbers == sorted(set(numbers))


def _differs(row: Row, below: Sequence[Row], *, are_named: bool) -> bool:
    """Return whether a row is unlike those below it, so that it is their header."""
    cells = [cell.strip() for cell in row.cells[:1000]]
    if cells[:1] == [""] and cells[1:] == list(map(str, range(len(cells) - 1))):
        return True
    if len(cells) > 2 and cells == list(map(str, range(len(cells)))):  # as pandas names columns
        return True
    words = [k for k, cell in enumerate(cells) if cell.lower() not in NO_NUMBER and not is_value(cell)]
    for k in words:
        values = [is_value(other.cells[k]) for other in below[:20] if len(other.cells) > k]
        if sum(values) > len(values) / 2 and not _recurs(row, below, k):
            return True
    if are_named or any(map(is_value, cells)):
        return False
    return sum(_recurs(row, below, k) for k in words) < len(words) / 2


def _recurs(row: Row, below: Sequence[Row], k: int) -> bool:
    """Return whether a cell is also in its column below; a repeated header does not count."""
    others = (other.cells for other in below if len(other.cells) > k and other.cells != row.cells)
    return name_key(row.cells[k]) in (name_key(cells[k]) for cells in others)


def is_value(cell: str) -> bool:
    """Return whether a cell is a number or a date."""
    return bool(decimal_marks(cell)) or is_date(cell.strip())


def _is_sample(row: Row, width: int) -> bool:
    return len(row.cells) == width and sum(map(is_value, row.cells)) > width / 2


def _are_row_names(cells: Sequence[str]) -> bool:
    """Return whether cells name their rows; if they are measurements, the header lacks some other name."""
    return len(set(cells)) == len(cells) and not any(len(decimal_marks(cell)) == 1 for cell in cells)


def _is_sum(column: pa.ChunkedArray) -> bool:
    """Return whether the last cell is the sum or the mean of the others."""
    try:
        x = np.asarray(
            pc.replace_substring(pc.if_else(pc.equal(column, ""), None, column), ",", ".").cast("f8")
        )
    except pa.ArrowInvalid:
        return False
    above = x[:-1][np.isfinite(x[:-1])]
    return len(set(above[:1000])) > 1 and bool(
        np.isclose(x[-1], [above.sum(), above.mean()], rtol=1e-3).any()
    )
