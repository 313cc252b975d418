"""Reads the floating-car data of SUMO: the XML of `--fcd-output`, or the CSV of SUMO or of its `xml2csv`."""

import re
from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from functools import partial
from typing import NamedTuple
from xml.parsers import expat

import numpy as np

from coordinator.network.cells import CellRow
from coordinator.network.traces.movement.degrees import in_metres
from coordinator.network.traces.movement.tracks import PositionTrace, Waypoint, tracks_of
from coordinator.network.traces.text.names import warn_of_spellings
from coordinator.network.traces.text.reading import Reading
from coordinator.network.traces.text.rows import Rows
from coordinator.network.traces.text.table import TIME_NAMES, Format, has_header, read_table
from coordinator.network.traces.text.values import SECOND_US, read_number, read_seconds_us
from protocol.data.spelling import listed
from protocol.errors import BadInput

_KINDS = ("vehicle", "person", "container")
_READ = ("id", "x", "y", "z", "speed", "lane", "edge")
_ATTRIBUTE = re.compile(
    rf"(?:timestep|{'|'.join(_KINDS)})_.*|{'|'.join(_READ)}|time|angle|type|pos|slope|vehicle|tag|"
)
_CLOCK = re.compile(r"(?:(\d{1,5}):)?(\d\d?):(\d\d):(\d\d(?:\.\d+)?)")
"""As `--human-readable-time` writes it, with days in front."""
_EXAMPLE = "0.00;veh0;12.50;40.00"


def _format(prefix: str, *needed: str) -> Format:
    columns = {"time": f"timesteptime {TIME_NAMES}"} | {
        name: prefix + name for name in ("id", "x", "y", *needed)
    }
    return Format(columns, _EXAMPLE, has_inline_comments=False, warns_of_surplus=False)


_TABLES = (
    *map(_format, _KINDS),
    *(_format("", "angle", "speed", place) for place in ("lane", "edge")),  # --output.column-header plain
)
_ONLY_PLACES = _format("")
"""Any table may have these columns, but only that of SUMO has a row for a time step without vehicles."""
_EMPTY_STEP = re.compile(r"^[\d.:]+[;,]{3,} *$", re.MULTILINE)


class _Record(NamedTuple):
    """A vehicle, person or container in a time step."""

    line: int
    time_us: int
    kind: str
    attributes: Mapping[str, str]


_Parsed = tuple[set[int], Callable[[], Iterator[_Record]], str]
"""The time steps, a function that yields the records, and the separator with which numbers are read."""


def is_sumo(text: str) -> bool:
    """Say whether a text is XML, or has the columns of floating-car data."""
    if _is_xml(text) or any(has_header(text, form) for form in _TABLES):
        return True
    return has_header(text, _ONLY_PLACES) and _EMPTY_STEP.search(text) is not None


def _is_xml(text: str) -> bool:
    return re.match(r"\s*<(?:\?xml|!|[\w-]+(?:\s+\w+[:=]|\s*/?>\s*<))", text) is not None


def read_sumo(text: str, reading: Reading) -> PositionTrace:
    """Read a trace, which lasts from its first time step to its last; raises BadInput."""
    steps_us, records, separator = _from_xml(text, reading) if _is_xml(text) else _from_table(text, reading)
    if not any(records()):
        raise BadInput(f"{reading.source}: has no vehicle and no person; simulate longer, or add routes")
    vehicles = {record.attributes.get("id") for record in records() if record.kind == "vehicle"}
    axes = "xyz" if any("z" in record.attributes for record in records()) else "xy"
    begin_us, moving = min(steps_us), set[str]()

    def waypoint(record: _Record) -> Waypoint:
        line, time_us, kind, attributes = record
        if lacking := [key for key in ("id", "x", "y") if key not in attributes]:
            raise reading.error(line, f"the {kind} has no {lacking[0]}; list it in --fcd-output.attributes")
        name, numbers = attributes["id"], {}
        for key in (*axes, "speed"):
            try:
                numbers[key] = read_number(attributes.get(key, "0"), separator=separator)
            except ValueError as error:
                raise reading.error(line, f"{key} is {attributes[key][:40]!r}; expected {error}") from error
        if kind != "vehicle" and name in vehicles:  # each kind has names of its own
            name = f"{kind} {name}"
        if numbers.pop("speed"):
            moving.add(name)
        return Waypoint(line, time_us, name, tuple(numbers.values()))

    roll, listed_tracks = tracks_of(map(waypoint, records()), begin_us, reading)
    tracks = in_metres(listed_tracks, reading)
    warn_of_spellings([name for name in tracks if "." not in name[:-1]], reading)  # flows count 1.0, 1.1, ...
    stationary = {name for name, track in tracks.items() if not track.times_us[-1]} - moving
    in_order_us = np.array(sorted(steps_us)) - begin_us
    return PositionTrace(
        roll, tracks, max(steps_us) - begin_us, "vehicles", frozenset(stationary), in_order_us
    )


def _from_xml(text: str, reading: Reading) -> _Parsed:
    parser, steps_us, rows, open_tags = expat.ParserCreate(), list[int](), Rows(), list[str]()

    def start(tag: str, attributes: dict[str, str]) -> None:
        line = parser.CurrentLineNumber
        if not open_tags and tag != "fcd-export":
            raise reading.error(line, f"<{tag[:40]}> is not floating-car data; name SUMO's --fcd-output")
        if tag == "timestep":
            try:
                steps_us.append(_read_time_us(time := attributes.get("time", ""), separator=" "))
            except ValueError as error:
                raise reading.error(line, f"time is {time[:40]!r}; expected {error}") from error
        elif tag in _KINDS:
            if "timestep" not in open_tags:
                raise reading.error(line, f"the {tag} has no time; put it into a <timestep>")
            kept = (attributes.get(key, "").replace("\n", " ") for key in _READ[:5])
            rows.append(CellRow(line, [str(steps_us[-1]), tag, *kept]))
        open_tags.append(tag)

    def refuse_entity(*_: object) -> None:
        raise reading.error(parser.CurrentLineNumber, "declares an entity, which SUMO never does; remove it")

    parser.StartElementHandler, parser.EndElementHandler = start, lambda _: open_tags.pop()
    parser.EntityDeclHandler = refuse_entity
    try:
        parser.Parse(text, True)
    except expat.ExpatError as error:
        what = (
            f"is not complete XML ({expat.ErrorString(error.code)}); name the file of a finished simulation"
        )
        raise reading.error(error.lineno, what) from error

    def records() -> Iterator[_Record]:
        for line, (time_us, kind, *cells), _ in rows:
            yield _Record(
                line, int(time_us), kind, {key: one for key, one in zip(_READ, cells, strict=False) if one}
            )

    return set(steps_us), records, " "


def _from_table(text: str, reading: Reading) -> _Parsed:
    table = read_table(
        text, next(form for form in (*_TABLES, _ONLY_PLACES) if has_header(text, form)), reading
    )
    if _CLOCK.fullmatch(next(table.rows.column(table.places["time"]))):
        times_us = table.column("time", partial(_read_time_us, separator=table.separator))
    else:  # SUMO counts seconds, also where they are in the range of Excel's dates
        times_us = replace(table, reading=replace(reading, date_format="seconds")).times_us().tolist()
    labels = [re.sub(r"[ .-]", "_", label.lower()) for label in table.labels]
    if unknown := [
        label
        for k, label in enumerate(labels)
        if not _ATTRIBUTE.fullmatch(label) and k not in table.places.values()
    ]:
        reading.warn(f"these columns are not read: {listed(unknown, 8)}")
    plain = [label.replace("_", "") for label in labels]
    groups = {  # xml2csv gives each kind its own columns
        kind: {key: plain.index(kind + key) for key in _READ if kind + key in plain}
        for kind in (_KINDS if any(f"{kind}x" in plain for kind in _KINDS) else ("",))
    }

    def records() -> Iterator[_Record]:
        for row, time_us in zip(table.rows, times_us, strict=True):
            for kind, places in groups.items():
                filled = {
                    key: row.cells[k] for key, k in places.items() if k < len(row.cells) and row.cells[k]
                }
                # SUMO itself puts persons into the columns of vehicles, with an edge in place of a lane.
                walks = "lane" in places and "lane" not in filled and "edge" in filled
                if filled:
                    yield _Record(row.line, time_us, "person" if walks else kind or "vehicle", filled)

    return set(times_us), records, table.separator


def _read_time_us(cell: str, *, separator: str) -> int:
    if clock := _CLOCK.fullmatch(cell):
        days, hours, minutes, seconds = map(float, clock.groups("0"))
        return round((((days * 24 + hours) * 60 + minutes) * 60 + seconds) * SECOND_US)
    return read_seconds_us(cell, separator=separator)
