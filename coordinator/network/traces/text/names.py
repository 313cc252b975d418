"""Gives the devices of a trace their numbers."""

import re
from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from unicodedata import normalize

from coordinator.network.traces.text.reading import Reading
from coordinator.network.traces.text.table import Table
from coordinator.network.traces.text.values import in_order, read_name
from protocol.data.dates import is_date
from protocol.data.spelling import listed, value_key
from protocol.errors import BadInput

_NUM_SHOWN = 4
_NUM_NUMBERED = 12
_MEASUREMENT = re.compile(r"[-+]?\d*[.,]\d+(?:e[-+]?\d+)?|-\d+|\d\d?:\d\d(?::\d\d(?:\.\d+)?)?", re.IGNORECASE)
"""A fraction, a negative number or a time of day."""
_UNIX_TIME = re.compile(r"1[2-9]\d{8}(?:\d{3})?")


@dataclass(frozen=True)
class Roll:
    """The names in a trace."""

    names: tuple[str, ...]
    """In ascending order."""
    rarest: str
    """The name with the fewest rows and its line, for messages: a slip of the pen makes a new device."""
    assumed: tuple[str, ...] = ()
    """The columns in the order in which they were read, if no header gave it."""

    def choose(self, chosen: Sequence[str], num_devices: int, source: str) -> tuple[str, ...]:
        """Return the name of each device of a run; raises BadInput."""
        size, known = len(self.names), set(self.names)
        for name in chosen:
            if name not in known:
                raise BadInput(f"{source}: has no device {name[:40]!r} of trace.devices; it has {self._some}")
        if chosen or size == num_devices:
            return tuple(chosen) or self.names
        fewer = f", or name {num_devices} of them in trace.devices (the rarest is {self.rarest})"
        order = (
            f"without a header its columns are read as {', '.join(self.assumed)}: name them in a first line "
            "if their order is different, or else "
        )
        raise BadInput(
            f"{source}: has {size} devices ({self._some}), and the run has {num_devices}; "
            f"{order if self.assumed else ''}"
            f"set devices = {size}{fewer if size > num_devices else ''}"
        )

    @property
    def _some(self) -> str:
        shown = [repr(name[:40]) for name in self.names]
        return ", ".join(shown if len(shown) <= _NUM_SHOWN else [*shown[: _NUM_SHOWN - 1], "...", shown[-1]])


def numbering(names: Sequence[str]) -> str:
    """Return the number and name of each device, or of the first ones and the last."""
    pairs = [f"{device} = {name[:40]!r}" for device, name in enumerate(names)]
    return ", ".join(
        pairs if len(pairs) <= _NUM_NUMBERED else [*pairs[: _NUM_NUMBERED - 2], "...", pairs[-1]]
    )


def read_names(table: Table, *columns: str) -> tuple[Roll, list[list[str]]]:
    """Return all names, and those in each of one or two columns; raises BadInput if a row has one twice."""
    found = [table.column(column, read_name) for column in columns]
    for line, first, *others in zip(table.rows.lines, *found, strict=True):
        if first in others:
            raise table.reading.error(
                line, f"device {first[:40]!r} is at both ends; expected two different devices"
            )
    roll = roll_of(mention for names in found for mention in zip(names, table.rows.lines, strict=True))
    _warn_of_values(roll.names, table, columns)
    warn_of_spellings(roll.names, table.reading)
    is_certain = table.labels or "event" in table.places  # the word CONN shows the order
    return replace(roll, assumed=() if is_certain else tuple(table.places)), found


def roll_of(mentions: Iterable[tuple[str, int]]) -> Roll:
    """Return the names of a trace; mentions: each use of a name, with its line."""
    counts, lines = Counter[str](), dict[str, int]()
    for name, line in mentions:
        counts[name] += 1
        lines[name] = min(lines.get(name, line), line)
    rarest = counts.most_common()[-1][0]
    return Roll(tuple(sorted(counts, key=in_order)), f"{rarest[:40]!r}, in line {lines[rarest]}")


def _warn_of_values(names: Sequence[str], table: Table, columns: Sequence[str]) -> None:
    """Warn if names look like the cells of another column."""
    values = [name for name in names if _MEASUREMENT.fullmatch(name) or is_date(name)]
    if values := values or (list(names) if all(map(_UNIX_TIME.fullmatch, names)) else []):
        places = " and ".join(f"column {table.places[column] + 1}" for column in columns)
        table.reading.warn(
            f"the names of devices in {places} look like measurements or times "
            f"({listed(map(repr, values), _NUM_SHOWN)}); name the columns in a header if their order is "
            "different, or else rename the devices"
        )


def warn_of_spellings(names: Sequence[str], reading: Reading) -> None:
    """Warn if two names differ only in letter case, spaces, leading zeros or punctuation at their ends."""
    spellings = dict[str | int, str]()
    for name in names:
        key = value_key(normalize("NFKC", name).strip(".,;:*'\""))
        if (other := spellings.setdefault(key, name)) != name:
            reading.warn(
                f"{other[:40]!r} and {name[:40]!r} are two devices; if they are the same device, use one "
                "spelling"
            )
            return
