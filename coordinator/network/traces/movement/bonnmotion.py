"""Reads the `.movements` files of BonnMotion: a line `t x y t x y ...` for each device, or `t x y z ...`.

The format is recognised by its content, since the copy in a run folder has another name.
"""

import re
from array import array
from collections.abc import Iterator, Sequence
from itertools import batched, pairwise

from coordinator.network.cells import CellRow
from coordinator.network.traces.movement.tracks import PositionTrace, Waypoint, tracks_of
from coordinator.network.traces.text.lines import head_of, separator_of, split_rows
from coordinator.network.traces.text.reading import Reading
from coordinator.network.traces.text.rows import Rows
from coordinator.network.traces.text.values import MAX_S, SECOND_US, read_number

_MARK_3D = re.compile(r'^"?#\s*3D\b', re.MULTILINE)
_WAYPOINT = {3: "t x y", 4: "t x y z"}


def is_bonnmotion(text: str, source: str) -> bool:
    """Say whether a text without a header has waypoints in lines, rather than the columns of a table."""
    head = head_of(text)
    separator = separator_of(head)
    lines = [_leading_numbers(row, separator) for row in split_rows(head, separator, source)]
    if not lines or len(lines[0]) < 3:
        return False
    if _MARK_3D.search(head):
        return True
    widths, begin_together = set(map(len, lines)), len({line[0] for line in lines if line}) == 1
    if max(widths) < 6:
        return widths == {3} and begin_together
    if len(widths) > 1 and _strides(lines):
        return True
    # In a table the second cell names a device: it recurs at other times, or counts the rows of one time.
    seconds = sorted(line[1] for line in lines if len(line) > 1)
    are_counted = len(seconds) > 1 and all(b - a == 1 for a, b in pairwise(seconds))
    recur = len(set(seconds)) < len(seconds) and not begin_together
    is_table = all(one.is_integer() for one in seconds) and (are_counted or recur)
    return not is_table and (len(widths) > 1 or max(widths) > 8 or bool(_strides(lines)))


def read_bonnmotion(text: str, reading: Reading) -> PositionTrace:
    """Read a trace, whose devices are named by their order from 0 on; raises BadInput."""
    separator = separator_of(text)
    rows = Rows(split_rows(text, separator, reading.source))
    lines = [_leading_numbers(row, separator) for row in rows]
    strides = [4] if _MARK_3D.search(head_of(text)) else _strides(lines)
    if len(strides) > 1:
        reading.warn("is read as BonnMotion's t x y; if its waypoints are t x y z, add a first line #3D")
    stride = strides[0] if strides else max(_WAYPOINT, key=lambda k: sum(not _fault(one, k) for one in lines))
    for row, line in zip(rows, lines, strict=True):
        words = row.filled[len(line) :]
        if fault := f"{words[0][:40]!r} is not a number" if words else _fault(line, stride):
            raise reading.error(
                row.line,
                f"{fault}; expected BonnMotion's waypoints {_WAYPOINT[stride]} in the order of time, or a "
                "header that names the columns time, device, x and y",
            )

    def waypoints() -> Iterator[Waypoint]:
        for device, (number, line) in enumerate(zip(rows.lines, lines, strict=True)):
            # Of waypoints within a microsecond, the last one counts.
            starts = {round(line[k] * SECOND_US): k for k in range(0, len(line), stride)}
            for at_us, k in starts.items():
                yield Waypoint(number, at_us, str(device), tuple(line[k + 1 : k + stride]))

    roll, tracks = tracks_of(waypoints(), round(min(line[0] for line in lines) * SECOND_US), reading)
    return PositionTrace(roll, tracks, max(int(one.times_us[-1]) for one in tracks.values()), "waypoints")


def _leading_numbers(row: CellRow, separator: str) -> Sequence[float]:
    numbers = array("d")
    for cell in row.filled:
        try:
            numbers.append(read_number(cell, separator=separator))
        except ValueError:
            break
    return numbers


def _strides(lines: Sequence[Sequence[float]]) -> list[int]:
    """Return the numbers of cells in a waypoint that fit all lines."""
    return [stride for stride in _WAYPOINT if not any(_fault(line, stride) for line in lines)]


def _fault(line: Sequence[float], stride: int) -> str:
    """Return why a line is no sequence of waypoints; empty if it is one."""
    if not line or len(line) % stride:
        return f"has {len(line)} numbers, which is not a multiple of {stride}"
    if max(map(abs, line[::stride])) >= MAX_S:
        return f"has a time beyond {MAX_S:g} s"
    for before, after in pairwise(batched(line, stride, strict=True)):
        if after[0] <= before[0] and after != before:
            return f"time {after[0]:g} follows time {before[0]:g}"
    return ""
