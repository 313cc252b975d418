"""Reads the edges of a graph from a file."""

import re
from collections.abc import Sequence
from pathlib import Path

from coordinator.network.cells import CellRow, number, read_rows
from protocol.errors import BadInput
from protocol.host.notes import note
from protocol.topology.given import check_devices

END_NAMES = (("source", "target"), ("from", "to"), ("src", "dst"), ("sender", "receiver"), ("u", "v"))
"""Headers of the two columns with devices."""
_WEIGHT_NAMES = ("weight", "weights", "w")
_WEIGHT_IN_DICT = re.compile(r"""['"]weight['"]:\s*(?:np\.\w+\()?([^,)}\s]+)""")
_NAME_THEM = "name all columns in the first line, two of them source and target"


def read_edges(file: Path, num_devices: int) -> list[tuple[int, int]]:
    """Read one edge per line, as two device numbers; raises BadInput with file and line.

    Reports on stderr if edges have weights or other attributes, which have no effect.
    """
    edges, _, has_more = _read(file, num_devices)
    for (a, b), row in edges:
        if a == b:
            raise BadInput(
                f"{file}:{row.line}: device {a} cannot be its own neighbour; expected two different numbers"
            )
    if has_more or any(row.attributes for _, row in edges):
        note(f"{file}: only the two devices of each edge are read; for its weight, set graph.weights = given")
    return [ends for ends, _ in edges]


def read_weighted_edges(file: Path, num_devices: int) -> list[tuple[int, int, float]]:
    """Read edges with a weight: a third number, a column `weight` or networkx's dict; raises BadInput."""
    edges, names, has_more = _read(file, num_devices)
    column = next((k for k, name in enumerate(names) if name.lower() in _WEIGHT_NAMES), None)
    column = 2 if has_more and not names else column
    weighted = []
    for (a, b), row in edges:
        in_dict = _WEIGHT_IN_DICT.search(row.attributes)
        weight = number(row.cells[column] if column is not None else in_dict[1] if in_dict else "")
        if weight is None:
            raise BadInput(
                f"{file}:{row.line}: edge ({a}, {b}) has no weight; expected a number in a third column, as "
                f"in '0 1 0.25', or in a column named weight"
            )
        weighted.append((a, b, weight))
    return weighted


def _read(file: Path, num_devices: int) -> tuple[list[tuple[tuple[int, int], CellRow]], list[str], bool]:
    """Return each edge with its row, the names of the columns if any, and whether there are more than two."""
    rows = read_rows(file, f"graph.file = {file}")
    if not rows:
        return [], [], False
    if names := _header(rows):
        ends, rows = _named_ends(names, f"{file}:{rows[0].line}"), rows[1:]
        width, has_more = len(names), sum(map(bool, names)) > 2
    else:
        rows = [row._replace(cells=row.filled) for row in rows]
        has_more = all(len(row.cells) == 3 for row in rows)
        ends, width = (0, 1), 3 if has_more else 2
        if has_more and _may_be_numbered(rows, num_devices):
            raise BadInput(
                f"{file}:{rows[0].line}: it is ambiguous which of the three columns are devices; {_NAME_THEM}"
            )
    edges = []
    for row in rows:
        where = f"{file}:{row.line}"
        a, b = (_whole(row.cells[end]) if len(row.cells) == width else None for end in ends)
        if a is None or b is None:
            expected = f"the columns {','.join(names)[:60]!r}" if names else "'0 1'"
            raise BadInput(
                f"{where}: {' '.join(row.cells)[:40]!r} is not an edge; expected two device numbers, as in "
                f"{expected}" + (f", or {_NAME_THEM}" if len(row.cells) > width else "")
            )
        check_devices((a, b), num_devices, where)
        edges.append(((a, b), row))
    return edges, names, has_more


def find_ends(names: Sequence[str]) -> tuple[int, int] | None:
    """Return the columns that a header names as the ends of edges, if it does."""
    lower = [name.lower() for name in names]
    return next(((lower.index(a), lower.index(b)) for a, b in END_NAMES if {a, b} <= set(lower)), None)


def _header(rows: Sequence[CellRow]) -> list[str]:
    """Return the name of each column, an empty one for an index; none if the first row is an edge."""
    first, *others = rows
    is_text = all(number(cell) is None and not cell.startswith("#") for cell in first.cells)
    # pandas numbers columns that have no names.
    is_numbered = first.cells == ["", "0", "1"] and all(len(row.filled) == 3 for row in others)
    if not others or not (is_text or is_numbered):
        return []
    names = ["" if name.lower().startswith("unnamed: ") else name for name in first.cells]
    lacks_index = all(
        len(row.cells) == len(names) + 1 and row.cells[0] == str(k) for k, row in enumerate(others)
    )
    return ["", *names] if lacks_index else names


def _named_ends(names: Sequence[str], where: str) -> tuple[int, ...]:
    ends = find_ends(names) or tuple(column for column, name in enumerate(names) if name)
    if len(ends) != 2:
        raise BadInput(
            f"{where}: {','.join(names)[:60]!r} does not identify the columns of the devices; {_NAME_THEM}"
        )
    return ends


def _may_be_numbered(rows: Sequence[CellRow], num_devices: int) -> bool:
    """Say whether three columns may be an index and an edge, or a device and its two neighbours."""
    devices = set(map(str, range(num_devices)))
    is_index = len({row.cells[0] for row in rows}) == len(rows)
    return is_index and all(len(devices.intersection(row.cells[1:])) == 2 for row in rows)


def _whole(cell: str) -> int | None:
    """Return the whole number in a cell, which numpy writes as 1.000e+00."""
    try:
        return int(cell)
    except ValueError:
        value = number(cell)
        return int(value) if value is not None and value.is_integer() else None
