"""The positions of a trace in any format, collected by device."""

from array import array
from collections import defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Literal, NamedTuple

import numpy as np

from coordinator.network.traces.text.names import Roll, roll_of
from coordinator.network.traces.text.reading import Reading
from protocol.arrays import Floats, Int64s

MAX_M = 1e9


class Waypoint(NamedTuple):
    """The position of a device at a time."""

    line: int
    time_us: int
    name: str
    place: tuple[float, ...]
    """x and y, and perhaps the height."""


class Track(NamedTuple):
    """The waypoints of a device."""

    times_us: Int64s
    """In ascending order."""
    places_m: Floats
    """Shape (num_times, 2), or (num_times, 3) with heights."""


@dataclass(frozen=True)
class PositionTrace:
    """All positions of a trace; times count from its beginning."""

    roll: Roll
    tracks: Mapping[str, Track]
    length_us: int
    kind: Literal["table", "vehicles", "waypoints"] = "table"
    stationary: frozenset[str] = frozenset()
    """Devices that one row places for the whole trace."""
    steps_us: Int64s | None = None
    """Times at which a simulator has listed all its vehicles, in ascending order."""


def tracks_of(
    waypoints: Iterable[Waypoint], begin_us: int, reading: Reading
) -> tuple[Roll, dict[str, Track]]:
    """Return the names, and the track of each device with times from begin_us on; raises BadInput."""
    found: dict[str, tuple[array[int], array[int], array[float]]]
    found = defaultdict(lambda: (array("I"), array("q"), array("d")))
    for line, time_us, name, place in waypoints:
        if max(map(abs, place)) > MAX_M:
            raise reading.error(line, f"{place} is too far; expected metres up to {MAX_M:g}")
        lines, times_us, coordinates_m = found[name]
        lines.append(line)
        times_us.append(time_us - begin_us)
        coordinates_m.extend(place)
    roll, tracks = roll_of((name, line) for name, (lines, *_) in found.items() for line in lines), {}
    for name in list(found):
        lines, times_us, coordinates_m = found.pop(name)
        places_m = np.reshape(coordinates_m, (len(lines), -1))
        distinct_us, firsts, ranks = np.unique(times_us, return_index=True, return_inverse=True)
        if (differs := (places_m != places_m[firsts[ranks]]).any(axis=1)).any():
            what = f"device {name[:40]!r} has two positions at this time; keep one"
            raise reading.error(lines[differs.argmax()], what)
        tracks[name] = Track(distinct_us, places_m[firsts])
    return roll, tracks
