"""Reads the movement files of ns-2, which BonnMotion and SUMO also write, and which ns-3 reads.

    $node_(0) set X_ 10.0
    $ns_ at 2.5 "$node_(0) setdest 40.0 30.0 1.5"

A node walks straight to its destination at the given speed, and stops there. A new destination replaces the
old one at once.
"""

import re
from collections import defaultdict
from math import dist
from typing import NamedTuple

from coordinator.network.traces.movement.tracks import PositionTrace, Waypoint, tracks_of
from coordinator.network.traces.text.lines import head_of
from coordinator.network.traces.text.reading import Reading
from coordinator.network.traces.text.values import MAX_S, SECOND_US, read_number

_COMMAND = re.compile(
    r'(?:\$ns_\s+at\s+(?P<time>\S+)\s+")?\s*\$node_\((?P<node>[^)]+)\)\s+'
    r'(?:set\s+(?P<axis>[XYZ])_\s+(?P<value>[^\s"]+)|setdest\s+(?P<x>\S+)\s+(?P<y>\S+)\s+(?P<speed>[^\s"]+))'
    r'\s*"?\s*;?\s*(?:#.*)?'
)
_EXAMPLE = '$node_(0) set X_ 10.0, or $ns_ at 2.5 "$node_(0) setdest 40.0 30.0 1.5"'


class _Command(NamedTuple):
    """One ns-2 movement command, which either sets a node's coordinate or gives its destination and speed."""

    time_s: float
    line: int
    axis: int | None
    numbers: tuple[float, ...]


def is_ns2(text: str) -> bool:
    """Return whether the text looks like a movement file of the ns-2 network simulator."""
    return re.search(r'^\s*"?\$(?:node_\(|ns_\s)', head_of(text), re.MULTILINE) is not None


def read_ns2(text: str, reading: Reading) -> PositionTrace:
    """Parse an ns-2 movement file into a trace from time 0 until the last node stops; raises BadInput."""
    commands = defaultdict[str, list[_Command]](list)
    for number, line in enumerate(map(str.strip, text.splitlines()), start=1):
        # The generator of ns-2 also writes the hops between nodes, for an object that is called god.
        if line and not line.startswith("#") and "$god_" not in line:
            node, command = _parse(line, number, reading)
            commands[node].append(command)
    has_heights = any(one.axis == 2 and one.numbers[0] for own in commands.values() for one in own)
    waypoints = (
        Waypoint(line, time_us, node, place_m if has_heights else place_m[:2])
        for node, own in commands.items()
        for time_us, (line, place_m) in _path(sorted(own), reading).items()
    )
    roll, tracks = tracks_of(waypoints, 0, reading)
    length_us = max((int(one.times_us[-1]) for one in tracks.values()), default=0)
    return PositionTrace(roll, tracks, length_us, "waypoints")


def _parse(line: str, number: int, reading: Reading) -> tuple[str, _Command]:
    """Parse one line of an ns-2 movement file, and return the node's ID and the movement command."""
    if not (found := _COMMAND.fullmatch(line)):
        raise reading.error(number, f"is no movement of ns-2; expected {_EXAMPLE}")
    cells = [found["value"]] if found["axis"] else [found["x"], found["y"], found["speed"]]
    try:
        time_s, *numbers = (read_number(cell, separator=" ") for cell in [found["time"] or "0", *cells])
    except ValueError as error:
        raise reading.error(number, f"has a value that is not {error}") from error
    if not 0 <= time_s < MAX_S or (found["speed"] and numbers[2] < 0):
        raise reading.error(number, f"expected a time from 0 to {MAX_S:g} s, and a speed of 0 or more")
    axis = "XYZ".index(found["axis"]) if found["axis"] else None
    return found["node"], _Command(time_s, number, axis, tuple(numbers))


def _path(commands: list[_Command], reading: Reading) -> dict[int, tuple[int, tuple[float, ...]]]:
    """Return a node's waypoints as a mapping from time in microseconds to (line number, position)."""
    if not {0, 1} <= {one.axis for one in commands if one.time_s == commands[0].time_s}:
        raise reading.error(commands[0].line, "the node has no first position; set its X_ and Y_")
    # At one time, positions are set before the node sets out from them.
    commands = sorted(commands, key=lambda one: (one.time_s, one.axis is None))
    ends_s = [*(one.time_s for one in commands[1:]), MAX_S]
    place_m = [0.0, 0.0, 0.0]
    path: dict[int, tuple[int, tuple[float, ...]]] = {}
    for command, end_s in zip(commands, ends_s, strict=True):
        time_us = round(command.time_s * SECOND_US)
        if command.axis is not None:
            if command.time_s > commands[0].time_s:  # a jump, which must not be interpolated
                path.setdefault(time_us - 1, (command.line, tuple(place_m)))
            place_m[command.axis] = command.numbers[0]
        path[time_us] = command.line, tuple(place_m)
        if command.axis is None:
            stop_s, place_m[:2] = _walk(place_m[:2], command, end_s)
            path[round(stop_s * SECOND_US)] = command.line, tuple(place_m)
    return path


def _walk(start_m: list[float], command: _Command, end_s: float) -> tuple[float, list[float]]:
    """Return when and where a node stops: at its destination, or at end_s, the time of its next command."""
    *target_m, speed_m_s = command.numbers
    if not (speed_m_s and (way_m := dist(start_m, target_m))):
        return command.time_s, start_m
    walked_s = min(way_m / speed_m_s, end_s - command.time_s)
    share = walked_s * speed_m_s / way_m
    return command.time_s + walked_s, [a + share * (b - a) for a, b in zip(start_m, target_m, strict=True)]
