"""The columns of a trace, found by the names in its header or by their order."""

import re
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property, lru_cache, partial
from itertools import chain, filterfalse
from math import inf
from typing import NamedTuple

import numpy as np

from coordinator.network.cells import CellRow, number
from coordinator.network.traces.text.lines import head_of, separator_of, split_line, split_rows
from coordinator.network.traces.text.reading import Reading
from coordinator.network.traces.text.rows import Rows
from coordinator.network.traces.text.times import Times
from coordinator.network.traces.text.values import is_time, read_number
from protocol.arrays import Floats, Int64s
from protocol.data.dates import is_date
from protocol.data.spelling import POINT_OR_THOUSANDS, listed
from protocol.errors import BadInput
from protocol.host.notes import note

_NUM_REMEMBERED = 2**14
"""Different cells of a column whose values are reused."""
TIME_NAMES = "t time timestamp datetime date seconds"
_UNIT = re.compile(r"[ _]*[(\[](s|m)[)\]]$|_(s|m)$")
_OTHER_UNIT = re.compile(
    r"\b(?:t|time|timestamp|x|y)(?:_| ?[(\[])(?:[mnuµ]s|min|minutes|h|hours|days|[kcm]m|ft)\b[)\]]?",
    re.IGNORECASE,
)


class Format(NamedTuple):
    """A kind of trace."""

    columns: Mapping[str, str]
    """Column -> its names in a header; in the order of a file without one."""
    example: str
    """A line of it."""
    optional: tuple[str, ...] = ()
    needs_header: bool = False
    advice: str = ""
    """What to do about a header that lacks a column."""
    is_ragged: bool = False
    """Whether some lines may have more cells than others."""
    is_skipped: Callable[[CellRow], bool] = lambda _: False
    """Whether a line says nothing of the network."""
    unread: str = ""
    """Names of further columns that belong to the format."""
    warns_of_surplus: bool = True
    has_inline_comments: bool = True
    """Whether `#` begins a comment also behind a cell."""


@dataclass(frozen=True)
class Table:
    """The rows of a trace, and the place of each column."""

    rows: Rows
    places: dict[str, int]
    reading: Reading
    separator: str
    titles: list[CellRow]
    """Lines above the header."""
    labels: list[str]
    """The header; without one that names all columns, the last title or comment if it has a cell for each."""

    @property
    def source(self) -> str:
        """Setting and file, with which messages begin."""
        return self.reading.source

    def label(self, name: str) -> str:
        """Return what the header calls a column; empty without one."""
        return "".join(self.labels[self.places[name] : self.places[name] + 1])

    @cached_property
    def times(self) -> Times:
        """The reader of the columns `time` and `end`, which have one notation; raises BadInput."""
        places = [self.places[name] for name in ("time", "end") if name in self.places]
        cells = ((row.cells[place], row.line) for row in self.rows for place in places)
        return Times(cells, self.label("time"), self.separator, self.reading)

    def column[T](self, name: str, read: Callable[[str], T]) -> list[T]:
        """Return the values of a column; read raises ValueError with what it expects, and this BadInput."""
        return list(self._values(name, read))

    def _values[T](self, name: str, read: Callable[[str], T]) -> Iterator[T]:
        read = lru_cache(_NUM_REMEMBERED)(read)
        for line, cell in zip(self.rows.lines, self.rows.column(self.places[name]), strict=True):
            try:
                yield read(cell)
            except ValueError as error:
                raise self.reading.error(line, f"{name} is {cell[:40]!r}; expected {error}") from error

    def numbers(self, name: str) -> Floats:
        """Return a column of numbers; raises BadInput."""
        self._check_points(name)
        return np.fromiter(self._values(name, partial(read_number, separator=self.separator)), np.float64)

    def times_us(self, name: str = "time") -> Int64s:
        """Return the column `time` or `end`, shape (num_rows,); raises BadInput."""
        self._check_points(name)
        return np.fromiter(self._values(name, self.times.read_us), np.int64)

    def _check_points(self, name: str) -> None:
        """Raise BadInput if all points in a column may separate thousands, as is usual beside semicolons."""
        place = self.places[name]
        cells = partial(self.rows.column, place)
        if self.separator != ";" or not all(
            POINT_OR_THOUSANDS.fullmatch(one) for one in cells() if "." in one
        ):
            return
        first = next((row for row in self.rows if "." in row.cells[place]), None)
        if first and (name in ("time", "end", "duration") or not all("." in one for one in cells())):
            raise self.error(
                first,
                f"the point in {first.cells[place]} may separate thousands; write numbers without such "
                "points, and with decimal commas",
            )

    def error(self, row: CellRow, what: str) -> BadInput:
        """Return the error for a line."""
        return self.reading.error(row.line, what)


def read_table(text: str, form: Format, reading: Reading) -> Table:
    """Find the columns, below any titles; raises BadInput for a line with too few or too many cells."""
    source, separator = reading.source, separator_of(text, inline_comments=form.has_inline_comments)
    found = split_rows(text, separator, source, inline_comments=form.has_inline_comments)
    commented = _last_comment(text, separator)
    titles, header, below = _find_start(filterfalse(form.is_skipped, found), form)
    rows, widths, examples = Rows(), Counter[int](), dict[tuple[int, int, int], CellRow]()
    for row in below:
        if row.cells != header:  # files that were joined repeat it
            rows.append(row)
            widths[width := _width(row)] += 1
            examples.setdefault((row.cells.index(row.filled[0]), width, len(row.cells)), row)
    if not header and form.needs_header and (rows or titles) and not _places(commented, form):
        raise BadInput(f"{source}: {_lack_of_header(titles, form)}")
    if not rows:
        raise BadInput(f"{source}: has no line like {form.example!r}; name a file with such lines")
    usual = widths.most_common(1)[0][0]
    if not header and len(commented) == usual and _places(commented, form):
        header = list(commented)
    first = min(num_empty for num_empty, *_ in examples) if not header else 0
    places = _places(header, form) or {name: first + k for k, name in enumerate(form.columns)}
    last = titles[-1].filled if titles else commented
    if not header and (other := _OTHER_UNIT.search(" ".join(last))):
        raise BadInput(
            f"{source}: {other[0]!r} has an unsupported unit; write times in seconds, positions in metres"
        )
    labels = header or (list(last) if len(last) == usual else [])
    table = Table(rows, places, reading, separator, titles, labels)
    for title in titles if not header else ():
        _check_title(table, title, form, usual)
    needed, most = max(places.values()) + 1, inf if form.is_ragged else len(header) or usual
    fewest = needed if form.is_ragged else max(min(usual, len(header) or usual), needed)
    for row in examples.values():  # the first row of each shape
        if len(row.cells) < fewest or (len(row.cells) > fewest and _width(row) > most):
            raise table.error(
                row, f"{_shown(row)} has {_width(row)} cells; expected {fewest}, as in {form.example!r}"
            )
    if form.warns_of_surplus:
        _warn_of_surplus(table, form)
    return table


def _warn_of_surplus(table: Table, form: Format) -> None:
    """Warn of columns that have cells and are not read, other than the row numbers of pandas and R."""
    read, labels = set(table.places.values()), dict(enumerate(table.labels))
    if form.is_ragged:  # one more cell belongs to the format
        read.add(max(read) + 1)
    filled = {k for row in table.rows for k, cell in enumerate(row.cells) if cell}
    surplus = [
        repr(labels[k]) if labels.get(k) else f"column {k + 1}"
        for k in sorted(filled - read)
        if _plain(labels.get(k, "")) not in form.unread.split() and (k or labels.get(k) != "")
    ]
    if surplus:
        places = ", ".join(f"{name} from column {k + 1}" for name, k in table.places.items())
        table.reading.warn(
            f"surplus columns are not read: {listed(surplus, 4)}. It takes {places}; if that is wrong, name "
            "the columns in a header, and otherwise remove the surplus ones"
        )


def has_header(text: str, form: Format) -> bool:
    """Say whether a line at the beginning names all columns of a format."""
    head = head_of(text)
    separator = separator_of(head, inline_comments=form.has_inline_comments)
    try:
        header = _find_start(split_rows(head, separator, ""), form)[1]
    except BadInput:  # `read_table` reports it
        return False
    return bool(header or _places(_last_comment(head, separator), form))


def _last_comment(text: str, separator: str) -> list[str]:
    """Return the cells of the last comment above all rows, where `numpy.savetxt` writes a header."""
    comments = re.match(r"(?:\s*[#%](.*)\n)*", text)
    return split_line(comments[1].strip(), separator) if comments and comments[1] else []


def _find_start(rows: Iterator[CellRow], form: Format) -> tuple[list[CellRow], list[str], Iterator[CellRow]]:
    """Return the rows above the header or the first row of data, that header, and the rows of data."""
    titles = list[CellRow]()
    for row in rows:
        if _places(row.cells, form):
            return titles, row.cells, rows
        if is_time(row.filled[0]) or (is_date(row.filled[0]) and len(row.filled) >= len(form.columns)):
            return titles, [], chain([row], rows)
        titles.append(row)
    return titles, [], rows


def _places(header: Sequence[str], form: Format) -> dict[str, int]:
    """Return the place of each column; none unless the header names all that are needed."""
    found = _named(header, form)
    return found if found.keys() >= form.columns.keys() - set(form.optional) else {}


def _named(header: Sequence[str], form: Format) -> dict[str, int]:
    names = [_plain(cell) for cell in header]
    found = {}
    for column, known in form.columns.items():
        if name := next((name for name in known.split() if name in names), None):
            found[column] = names.index(name)
    return found


def _plain(label: str) -> str:
    return re.sub(r"[\W_]", "", _UNIT.sub("", label.lower()))


def _lack_of_header(titles: Sequence[CellRow], form: Format) -> str:
    """Say which columns the line that is most like a header lacks."""
    best = max(titles, key=lambda row: len(_named(row.cells, form)), default=None)
    if best is None or len(named := _named(best.cells, form)) < 2:
        return f"has no line that names its columns; add one, as {','.join(form.columns)}"
    lacking = [name for name in form.columns if name not in named and name not in form.optional]
    return f"line {best.line}: {_shown(best)} has no column {' and no '.join(lacking)}; {form.advice}"


def _check_title(table: Table, title: CellRow, form: Format, usual: int) -> None:
    """Raise BadInput if a line above the data is a broken one of them, or a header of another order."""
    if 2 * sum(number(cell) is not None for cell in title.filled) > len(title.filled):
        raise table.error(
            title, f"{_shown(title)} does not begin with a time; expected a line like {form.example!r}"
        )
    if _width(title) == usual:
        names = ", ".join(form.columns)
        if not _named(title.cells, form).items() <= table.places.items():
            raise table.error(title, f"{_shown(title)} does not identify the columns; name them {names}")
        note(f"{table.source}: line {title.line}, {_shown(title)}, is taken as the header of {names}")


def _width(row: CellRow) -> int:
    """Return the number of cells without the empty ones at the end."""
    width = len(row.cells)
    while not row.cells[width - 1]:
        width -= 1
    return width


def _shown(row: CellRow) -> str:
    return repr(" ".join(row.filled)[:60])
