"""Quotation marks that begin a text instead of quoting a cell, as in TSV files, which rarely quote.

A CSV parser would merge all lines up to the next mark into one cell. Such lines are escaped before parsing.
"""

import csv
import re
from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import cached_property
from io import BytesIO
from itertools import islice
from typing import TYPE_CHECKING

from node.workloads.tables.layout import HEAD_ROWS, Row, is_value, usual_width
from node.workloads.tables.notation import NO_NUMBER
from protocol.data.spelling import listed
from protocol.host.progress import report_progress

if TYPE_CHECKING:
    from _csv import Reader

MAX_PATTERNS = 20
"""Different texts up to which a column has categories, by which rows are recognised."""
MAX_COMPARED_COLUMNS = 200
FEW_ROWS = 5
MOST = 0.75


def escape_stray_quotes(text: bytes, separator: str, quoting: str) -> tuple[bytes, list[str], list[str]]:
    """Return a text in which each quotation mark means what it does in CSV, with notes and warnings."""
    if quoting == "none":
        return _escaped(text.decode(), separator).encode(), [], []
    if quoting == "csv" or b'"' not in text or not _has_open_quote(text, separator):
        return text, [], []
    table = _Lines(list(map(bytes.decode, BytesIO(text))), separator)
    strays, quoted = table.sort_records(trusts_quotes=False)
    has_quoting = bool(quoted) or table.has_quoted_header
    if strays and has_quoting:
        strays, quoted = table.sort_records(trusts_quotes=True)
    merged = [f"{start + 1} to {end}" for start, end in quoted if table.has_rows(start, end)]
    warnings = [
        f"a quoted cell spans lines that look like rows: {listed(merged, 5)}; if they are rows, set "
        'data.quoting = "none", otherwise "csv"'
    ] * bool(merged)
    if not strays:
        return text, [], warnings
    if separator == "\t" and not has_quoting:
        note = f"line {strays[0] + 1} shows that cells are not quoted, so quotation marks are read as text"
        return _escaped(text.decode(), separator).encode(), [note], warnings
    for k in strays:
        table.lines[k] = _escaped(table.lines[k], separator)
    warnings.append(
        f"a quotation mark that does not enclose its cell is read as text in line "
        f'{listed((str(k + 1) for k in strays), 5)}; data.quoting = "csv" reads it as a quote'
    )
    return "".join(table.lines).encode(), [], warnings


def _has_open_quote(text: bytes, separator: str) -> bool:
    """Return whether a cell begins with a quotation mark, and does not end with one in its line."""
    s = re.escape(separator)
    tab = r"\t" * (separator == "\t")  # a tab between quotation marks may still separate cells
    opening, inside = rf'[\n{s}]{" *" * (separator != " ")}"', rf'[^"\n{tab}]*'
    closed = rf'{opening}{inside}(?:""{inside})*" *(?![^\n{s}])'
    return bool(re.search(opening.encode(), re.sub(closed.encode(), b"\n", b"\n" + text)))


def _escaped(text: str, separator: str) -> str:
    """Return lines without quoting as CSV."""
    s = re.escape(separator)
    return re.sub(rf'(?<![^\n{s}]) *("[^\n{s}]*)', lambda cell: '"' + cell[1].replace('"', '""') + '"', text)


@dataclass
class _Lines:
    """The lines of a file, counted from 0. A record is what a CSV parser takes for one row."""

    lines: list[str]
    separator: str

    @cached_property
    def has_quoted_header(self) -> bool:
        """Whether the first line shows that the writer of the file quotes cells."""
        first = self.lines[0]
        return self._cells(first) != self._literal(0) and not _has_open_quote(first.encode(), self.separator)

    def sort_records(self, *, trusts_quotes: bool) -> tuple[list[int], list[tuple[int, int]]]:
        """Return the lines with stray marks, and start and end of the records that need their quotes.

        trusts_quotes: whether valid CSV is taken as such, even if its lines look like rows.
        """
        strays, quoted, end = [], [], 0
        for start, line in enumerate(self.lines):
            if start < end or '"' not in line or not _has_open_quote(line.encode(), self.separator):
                continue
            report_progress()
            end, is_valid = self._record(start)
            is_sound = is_valid and len(self._cells(*self.lines[start:end])) >= self._width
            if not (is_sound and trusts_quotes) and self._is_stray(start, end, is_sound=is_sound):
                strays.append(start)
                end = start + 1
            elif is_valid:
                quoted.append((start, end))
        return strays, quoted

    def _is_stray(self, start: int, end: int, *, is_sound: bool) -> bool:
        """Return whether the first line of a record is a row of its own, with quotation marks as text."""
        if is_sound and not all(self.separator in line for line in self.lines[start:end] if line.strip()):
            return False
        if len(self._literal(start)) != self._width:
            return False
        is_tsv = self.separator == "\t"
        if end == start + 1 and not _ends_in_quote(self.lines[start], self.separator):
            return is_tsv and not is_sound and not self.has_quoted_header
        # Texts have commas but rarely tabs, so in CSV a line of a quoted text may be as wide as a row.
        if not is_sound:
            return is_tsv or (bool(self._known_cells) and self._is_row(self._literal(start)))
        if any(len(cells) != self._width for cells in self._rows(start, end)):
            return False
        if is_tsv:
            return not any('""' in line for line in self.lines[start:end]) or self.has_rows(start, end)
        return bool(self._known_cells) and self.has_rows(start, end)

    def has_rows(self, start: int, end: int) -> bool:
        """Return whether most lines of a record look like rows; by their width alone, it takes several."""
        filled = [k for k in range(start, end) if self.lines[k].strip()]
        least = max(2 if self._known_cells else FEW_ROWS, MOST * len(filled))
        wide = [k for k in filled if self.lines[k].count(self.separator) >= self._width - 1]
        if self.separator != "\t" and all(row.cells[-1].strip() for row in self._head):
            # `Dear John,` is a line of a text, and no row with an empty last cell.
            wide = [k for k in wide if not self.lines[k].rstrip("\r\n ").endswith(self.separator)]
        return len(wide) >= least and sum(self._is_row(self._alone(k)) for k in wide) >= least

    def _reader(self, start: int, *, strict: bool) -> "Reader":
        lines = (self.lines[k] for k in range(start, len(self.lines)))
        return csv.reader(lines, delimiter=self.separator, skipinitialspace=True, strict=strict)

    def _record(self, start: int) -> tuple[int, bool]:
        """Return the end of the record that begins in a line, and whether it is valid CSV."""
        reader = self._reader(start, strict=True)
        try:
            next(reader)
        except csv.Error:
            return start + reader.line_num, False
        return start + reader.line_num, True

    def _cells(self, *lines: str) -> list[str]:
        return next(csv.reader(lines, delimiter=self.separator, skipinitialspace=True), [])

    def _literal(self, k: int) -> list[str]:
        return self._cells(_escaped(self.lines[k], self.separator))

    def _alone(self, k: int) -> list[str]:
        is_open = _has_open_quote(self.lines[k].encode(), self.separator)
        return self._literal(k) if is_open else self._cells(self.lines[k])

    def _rows(self, start: int, end: int) -> list[list[str]]:
        return [self._alone(k) for k in range(start, end) if self.lines[k].strip()]

    @cached_property
    def _head(self) -> list[Row]:
        """The first records that take one line."""
        reader, head, end = self._reader(0, strict=False), list[Row](), 0
        with suppress(csv.Error):  # a cell without an end
            for cells in islice(reader, HEAD_ROWS):
                head += [Row(end, cells)] * (reader.line_num == end + 1 and any(cells))
                end = reader.line_num
        return head

    @cached_property
    def _width(self) -> int:
        return usual_width(self._head) or len(self._literal(0))

    @cached_property
    def _known_cells(self) -> dict[int, set[str]]:
        """The columns of numbers, dates or categories, each with the usual patterns of its cells."""
        rows = [row.cells for row in self._head[1:]]
        if len(rows) < FEW_ROWS:
            rows = self._rows(1, min(HEAD_ROWS, len(self.lines)))
        columns, known = zip(*(row for row in rows if len(row) == self._width), strict=True), {}
        for k, column in enumerate(islice(columns, MAX_COMPARED_COLUMNS)):
            counts = Counter(map(_pattern, column))
            usual = {pattern for pattern, number in counts.most_common(MAX_PATTERNS) if number > 1}
            if sum(counts[pattern] for pattern in usual) >= MOST * len(column):
                known[k] = usual
        return known

    def _is_row(self, cells: Sequence[str]) -> bool:
        known = self._known_cells.items()
        return len(cells) == self._width and all(_pattern(cells[k]) in usual for k, usual in known)


def _ends_in_quote(line: str, separator: str) -> bool:
    """Return whether a CSV parser would continue a cell of this line in the next."""
    return len(list(csv.reader([line, "\n"], delimiter=separator, skipinitialspace=True))) == 1


def _pattern(cell: str) -> str:
    """Return a text as it is, and the same for all numbers, dates and missing cells."""
    return "" if cell.strip().lower() in NO_NUMBER or is_value(cell) else cell.strip()
