"""Reads link traces in the format k7 (github.com/keomabrun/k7): delivery ratios of directed links."""

import re
from collections import defaultdict
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from math import fsum

from coordinator.network.traces.text.names import Roll, read_names
from coordinator.network.traces.text.reading import Reading
from coordinator.network.traces.text.rows import Rows
from coordinator.network.traces.text.table import TIME_NAMES, Format, Table, read_table
from coordinator.network.traces.text.times import read_iso_us
from coordinator.network.traces.text.values import read_name, read_number
from protocol.errors import BadInput

K7 = Format(
    {
        "time": TIME_NAMES,
        "src": "src source sender from tx",
        "dst": "dst target destination receiver to rx",
        "channel": "channel channels",
        "pdr": "pdr prr delivery deliveryratio",
    },
    "2018-01-11T16:32:22,0,18,11,-69.9,1.0,100",
    optional=("channel",),
    needs_header=True,
    advice="a link trace needs time, src, dst and pdr, the fraction of packets that arrive (1 - loss)",
    unread="meanrssi txcount transactionid",
)
_STOP = re.compile(r"stop_date\W+(\d{4}-\d\d-\d\d[T ][\d:.+-]+)")

Heard = dict[str, float]
"""Receiver -> delivery ratio."""


@dataclass(frozen=True)
class LinkTrace:
    """All rows of a trace; times count from its first row."""

    roll: Roll
    rows: Mapping[tuple[str, str], list[tuple[int, Heard]]]
    """Sender and channel -> times in ascending order, each with who heard how much."""
    length_us: int
    has_zeros: bool


def read_links(text: str, reading: Reading) -> LinkTrace:
    """Read a trace; several rows of one time, link and channel count with their mean. Raises BadInput."""
    table = _of_single_links(read_table(text, K7, reading))
    times_us, (roll, ends) = table.times_us(), read_names(table, "src", "dst")
    ratios = table.column("pdr", partial(_read_ratio, separator=table.separator))
    channels = table.column("channel", _read_channel) if "channel" in table.places else [""] * len(ratios)
    begin_us = int(times_us.min())
    found = defaultdict[tuple[str, str], list[tuple[int, str, float]]](list)
    for time_us, src, dst, channel, ratio in zip(
        (times_us - begin_us).tolist(), *ends, channels, ratios, strict=True
    ):
        found[src, channel].append((time_us, dst, ratio))
    return LinkTrace(
        roll,
        {key: list(_by_time(found.pop(key))) for key in sorted(found)},
        max(int(times_us.max()), _stop_us(table) or begin_us) - begin_us,
        has_zeros=0 in ratios,
    )


def _of_single_links(table: Table) -> Table:
    """Leave out the rows without sender or receiver, in which k7 has means of many links."""
    src, dst = table.places["src"], table.places["dst"]
    rows = Rows(row for row in table.rows if row.cells[src] and row.cells[dst])
    if not rows:
        raise BadInput(f"{table.source}: has no row with both src and dst; name a trace of single links")
    return replace(table, rows=rows)


def _by_time(rows: list[tuple[int, str, float]]) -> Iterator[tuple[int, Heard]]:
    found = defaultdict[int, dict[str, list[float]]](dict)
    for time_us, dst, ratio in sorted(rows):
        found[time_us].setdefault(dst, []).append(ratio)
    for time_us, heard in found.items():
        yield time_us, {dst: fsum(ratios) / len(ratios) for dst, ratios in heard.items()}


def _stop_us(table: Table) -> int | None:
    """Return the `stop_date` in the line of JSON, whose quotes a spreadsheet may have changed."""
    stop = _STOP.search(" ".join(cell for row in table.titles for cell in row.cells))
    return read_iso_us(stop[1]) if stop and table.times.are_absolute else None


def _read_ratio(cell: str, *, separator: str) -> float:
    with suppress(ValueError):
        ratio = read_number(cell.removesuffix("%"), separator=separator) / (100 if cell.endswith("%") else 1)
        if 0 <= ratio <= 1:
            return ratio
    raise ValueError("a delivery ratio from 0 to 1")


def _read_channel(cell: str) -> str:
    """Return the name of a channel, empty if it is unknown; earlier versions of k7 have it in brackets."""
    try:
        return read_name(cell.strip("[]"))
    except ValueError:
        return ""
