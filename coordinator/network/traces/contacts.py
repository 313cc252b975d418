"""Reads contact traces: lines `t i j` of SocioPatterns, intervals, and events of the ONE simulator."""

import re
from array import array
from collections import defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from functools import partial
from itertools import groupby
from operator import itemgetter

import numpy as np

from coordinator.network.cells import CellRow
from coordinator.network.traces.text.names import Roll, read_names
from coordinator.network.traces.text.reading import Reading
from coordinator.network.traces.text.table import TIME_NAMES, Format, Table, has_header, read_table
from coordinator.network.traces.text.values import SECOND_US, is_time, read_seconds_us
from protocol.arrays import Int64s
from protocol.errors import BadInput

LINE_US = 20 * SECOND_US
"""Time before t for which a line of SocioPatterns stands."""

_I = "i a u source src from node1 id1 person1 device1 host1 user1 nodea usera"
_J = "j b v target dst to node2 id2 person2 device2 host2 user2 nodeb userb"
_START = f"start starttime timestart tstart begin begintime tbegin {TIME_NAMES}"
_END = "end endtime timeend tend stop stoptime tstop"
_MINUTES = re.compile(r"[_(\[]m[)\]]?$", re.IGNORECASE)
_OF_MESSAGES = {"C", "S", "DE", "A", "DR", "R"}
_CONN = re.compile(r"^[^#%\n]*\bCONN\b", re.MULTILINE)
_LASTING = re.compile(r"(?:t_?|time_?)?(?:duration|end|stop)(?:_?time)?(?![a-z])", re.IGNORECASE)
_FILLED_LINE = re.compile(r"\S.*")
_STATE = re.compile(r"\b(?:up|down)\b", re.IGNORECASE)


def _is_of_message(row: CellRow) -> bool:
    time, event, *_ = [*row.filled, ""]
    return is_time(time) and event in _OF_MESSAGES


TIJ = Format({"time": TIME_NAMES, "i": _I, "j": _J}, "28820 492 938")
INTERVALS = (
    Format({"time": _START, "end": _END, "i": _I, "j": _J}, "28800,28900,492,938"),
    Format({"time": _START, "i": _I, "j": _J, "duration": "duration"}, "28800,492,938,100"),
)
ONE = Format(
    {"time": TIME_NAMES, "event": "event action type conn", "i": _I, "j": _J, "state": "state status updown"},
    "28800 CONN 63 89 up",
    is_ragged=True,
    is_skipped=_is_of_message,
)


@dataclass(frozen=True)
class ContactTrace:
    """All contacts of a trace; times count from the beginning of the first."""

    roll: Roll
    contacts: Iterator[tuple[str, str, int, int]]
    """Two devices, and when their contact begins and ends [us]. They can be read once."""
    length_us: int


def read_contacts(text: str, reading: Reading) -> ContactTrace:
    """Read a trace in any of the formats; raises BadInput."""
    has_events = _CONN.search(text) or 2 * _count(_STATE, text) > _count(_FILLED_LINE, text)
    if has_events:
        return _read_events(text, reading)
    form = next((form for form in INTERVALS if has_header(text, form)), None)
    return _read_intervals(read_table(text, form, reading)) if form else _read_lines(text, reading)


def _count(pattern: re.Pattern[str], text: str) -> int:
    return sum(1 for _ in pattern.finditer(text))


def _read_intervals(table: Table) -> ContactTrace:
    if minutes := next(filter(_MINUTES.search, filter(_LASTING.match, table.labels)), None):
        raise BadInput(f"{table.source}: {minutes[:40]!r} has an unsupported unit; write times in seconds")
    begins_us, (roll, ends) = table.times_us(), read_names(table, "i", "j")
    lengths_us = table.times_us("end") - begins_us if "end" in table.places else _durations_us(table)
    if lengths_us.min() < 0:
        line = table.rows.lines[np.argmax(lengths_us < 0)]
        raise table.reading.error(line, "the contact ends before it begins; correct its times")
    begins_us -= begins_us.min()
    ends_us = begins_us + np.maximum(lengths_us, 1)  # a contact of a moment counts, too
    found = zip(ends[0], ends[1], map(int, begins_us), map(int, ends_us), strict=True)
    return ContactTrace(roll, found, int(ends_us.max()))


def _durations_us(table: Table) -> Int64s:
    table.numbers("duration")  # for its message: a duration is no date
    read = partial(read_seconds_us, separator=table.separator)
    return np.array(table.column("duration", read))


def _read_lines(text: str, reading: Reading) -> ContactTrace:
    table = read_table(text, TIJ, reading)
    if lasting := next(filter(_LASTING.match, table.labels), None):
        raise BadInput(
            f"{table.source}: the column {lasting[:40]!r} would not be read, since a line stands for at most "
            "20 s; name the columns start, end, i, j or start, i, j, duration, in seconds, or remove it"
        )
    times_us, (roll, ends) = table.times_us(), read_names(table, "i", "j")
    times_us -= times_us.min()
    step_us = int(np.gcd.reduce(times_us, initial=LINE_US))  # other sensors have a finer clock
    found = ((i, j, at_us, at_us + step_us) for at_us, i, j in zip(map(int, times_us), *ends, strict=True))
    return ContactTrace(roll, found, int(times_us.max()) + step_us)


def _read_events(text: str, reading: Reading) -> ContactTrace:
    table = read_table(text, ONE, reading)
    table.column("event", _read_event)
    times_us, (roll, ends) = table.times_us(), read_names(table, "i", "j")
    times_us -= times_us.min()
    rows: dict[tuple[str, str, str], array[int]] = defaultdict(partial(array, "I"))
    interfaces, states = table.rows.column(table.places["state"] + 1), table.column("state", _read_state)
    for row, (i, j, interface) in enumerate(zip(*ends, interfaces, strict=True)):
        rows[min(i, j), max(i, j), interface].append(row)
    last_us = int(times_us.max())

    def contacts() -> Iterator[tuple[str, str, int, int]]:
        for (i, j, _), of_pair in rows.items():
            events = ((int(times_us[row]), states[row]) for row in of_pair)
            yield from ((i, j, *span) for span in _spans(events, last_us))

    length_us = max((end_us for *_, end_us in contacts()), default=1)
    return ContactTrace(roll, contacts(), max(last_us, length_us))


def _spans(events: Iterable[tuple[int, bool]], last_us: int) -> Iterator[tuple[int, int]]:
    """Yield beginning and end of each contact of a pair; events: times, and whether it goes up or down.

    Both at once continue a contact, or are one of a moment. So the order of lines does not matter.
    """
    since_us = None
    for at_us, at_once in groupby(sorted(events), itemgetter(0)):
        states = {is_up for _, is_up in at_once}
        if since_us is None and states == {True, False}:
            yield at_us, at_us + 1
        elif since_us is None and states == {True}:
            since_us = at_us
        elif since_us is not None and states == {False}:
            yield since_us, at_us
            since_us = None
    if since_us is not None:
        yield since_us, max(last_us, since_us + 1)


def _read_event(cell: str) -> None:
    if cell.upper() != "CONN":
        raise ValueError("CONN")


def _read_state(cell: str) -> bool:
    if cell.lower() not in ("up", "down"):
        raise ValueError("up or down")
    return cell.lower() == "up"
