"""Reads the positions of devices over time."""

import re
from collections import defaultdict
from collections.abc import Mapping
from dataclasses import dataclass

import numpy as np

from coordinator.network.mixing_matrix import Floats
from coordinator.network.traces.names import Roll, read_names
from coordinator.network.traces.table import TIME_NAMES, Format, Ints, Table, has_header, read_table
from protocol.errors import BadInput
from protocol.host.notes import note

MAX_M = 1e9
_LATITUDE = re.compile(r"(?:.*[\W_])?lat(?:itude)?(?![a-z])", re.IGNORECASE)

POSITIONS = Format(
    {
        "time": TIME_NAMES,
        "device": "device deviceid node nodeid id name person user vehicle vehicleid",
        "x": "x posx vehiclex east easting",
        "y": "y posy vehicley north northing",
    },
    "0,alice,12.5,40",
)
FLOOR_PLAN = Format({name: POSITIONS.columns[name] for name in ("device", "x", "y")}, "alice,12.5,40")


@dataclass(frozen=True)
class PositionTrace:
    """All positions of a trace; times count from the first."""

    roll: Roll
    tracks: Mapping[str, tuple[Ints, Floats]]
    """Device -> times in ascending order [us], and its place at each [m], shape (num_times, 2)."""
    length_us: int


def read_positions(text: str, source: str) -> PositionTrace:
    """Read a trace; raises BadInput."""
    table = _floor_plan(text, source) or read_table(text, POSITIONS, source)
    if any(_LATITUDE.match(table.labels[table.places[axis]]) for axis in "xy" if table.labels):
        raise BadInput(f"{source}: has degrees of latitude; project them to metres, in the columns x and y")
    times_us = table.times_us() if "time" in table.places else np.zeros(len(table.rows), np.int64)
    roll, (names,) = read_names(table, "device")
    times_us -= times_us.min()
    found = defaultdict[str, dict[int, tuple[float, float]]](dict)
    places_m = zip(table.numbers("x"), table.numbers("y"), strict=True)
    for row, at_us, name, place_m in zip(table.rows, times_us.tolist(), names, places_m, strict=True):
        if max(map(abs, place_m)) > MAX_M:
            raise table.error(row, f"{place_m} is too far; expected metres up to {MAX_M:g}")
        if found[name].setdefault(at_us, place_m) != place_m:
            raise table.error(row, f"device {name[:40]!r} has another place at this time, too; keep one")
    tracks = {
        name: (np.array(sorted(places)), np.array([places[at_us] for at_us in sorted(places)]))
        for name, places in found.items()
    }
    _warn_of_degrees(np.concatenate([places for _, places in tracks.values()]), source)
    return PositionTrace(roll, tracks, int(times_us.max()))


def _floor_plan(text: str, source: str) -> Table | None:
    """Return the table if it has no times. If devices recur, another column may have them under any name."""
    if has_header(text, POSITIONS) or not has_header(text, FLOOR_PLAN):
        return None
    table = read_table(text, FLOOR_PLAN, source)
    recur = len(set(table.column("device", str))) < len(table.rows)
    return None if recur and len(table.labels) > len(table.places) else table


def _warn_of_degrees(places: Floats, source: str) -> None:
    """Warn if all places, shape (num_rows, 2), are valid degrees and nearly the same."""
    smaller, larger = np.sort(np.abs(places).max(axis=0))
    if smaller <= 90 and 1 < larger <= 360 and 0 < (span := np.ptp(places, axis=0).max()) < 1:
        note(
            f"warning: {source}: x and y look like degrees, but are read as metres, so all devices stay "
            f"within {span:.2g} m; project degrees to metres"
        )
