"""Reads the packet loss over the SNR from a file, as a data sheet or a link simulator gives it."""

import re
from collections.abc import Iterator
from itertools import pairwise
from math import ceil, isfinite
from pathlib import Path
from typing import NamedTuple

import numpy as np

from coordinator.network.cells import CellRow, number, read_rows
from protocol.arrays import Floats
from protocol.errors import BadInput
from protocol.experiment.sections.radio import SNR_MAX_DB, SNR_MIN_DB, Radio
from protocol.host.storage.files import MAX_SMALL_BYTES
from protocol.radio.packet_errors import PacketErrorTable
from protocol.theory.fading_distributions import equally_likely_gains

_NAMES = {
    "snr_db": ("snrdb", "snr", "esn0db", "esn0", "esnodb", "esno"),
    "packet_loss": ("packetloss", "loss", "per", "bler", "fer", "packeterrorrate"),
    "ber": ("ber", "biterrorrate"),
}
"""Column -> its names in a header, in lower case and with only letters and digits."""
_ZERO_SHARE = 0.1
"""For the interpolation towards it, a loss of 0 counts as this share of the smallest other one."""
_MIN_LOSS = 1e-12
_MAX_ASSUMED_LOSS = 0.01
"""A link that loses more than this share outside the SNRs of the table causes a warning."""


class _Point(NamedTuple):
    snr_db: float
    packet_loss: float
    ber: float | None
    line: int


def read_error_table(radio: Radio) -> PacketErrorTable:
    """Return the table in the file of `radio.packet_errors`; raises BadInput that names the wrong line."""
    source = f"radio.packet_errors = {radio.error_file}"
    rows = read_rows(Path(radio.error_file), source, MAX_SMALL_BYTES)
    if len(rows) < 3:
        raise BadInput(f"{source}: needs the header snr_db,packet_loss and at least two rows of numbers")
    header = rows[0]
    places = _find_columns(header, source)
    if radio.bad_packets == "accept" and "ber" not in places:
        raise BadInput(
            f"{source}: has no bit error rates, which radio.bad_packets = accept needs; add a column ber"
        )
    points = [_read_point(row, header, places, source) for row in rows[1:] if row.cells != header.cells]
    points.sort(key=lambda point: point.snr_db)
    _check_order(points, source)
    # Further rows without loss would be interpolated as a small loss.
    points = points[: 1 + sum(point.packet_loss > 0 for point in points)]
    least_loss = min((point.packet_loss for point in points if point.packet_loss), default=0.0)
    num_packets = ceil(0.5 / (_ZERO_SHARE * max(least_loss, _MIN_LOSS)))
    return PacketErrorTable(
        modulation=radio.modulation,
        code_rate=radio.code_rate,
        snr_db=tuple(point.snr_db for point in points),
        packet_loss=tuple(point.packet_loss for point in points),
        residual_ber=_residual_bers(points) if "ber" in places else None,
        num_packets=(num_packets,) * len(points),
    )


def range_warnings(radio: Radio, table: PacketErrorTable, mean_snrs_db: Floats) -> Iterator[str]:
    """Yield a warning if links owe a part of their loss to SNRs that the table does not cover."""
    gains = equally_likely_gains(radio.fade)

    def share_below(snr_db: float) -> Floats:
        return np.searchsorted(gains, 10 ** ((snr_db - mean_snrs_db) / 10)) / len(gains)

    lowest_db = table.snr_db[0]
    highest_db = table.snr_db[-1]
    below = share_below(lowest_db).max(initial=0)
    above = 1 - share_below(highest_db + 1e-9).min(initial=1)
    if below * (1 - table.packet_loss[0]) > _MAX_ASSUMED_LOSS:
        yield (
            f"radio.packet_errors: {below:.0%} of a link's packets have an SNR below the table's lowest, "
            f"{lowest_db:g} dB, and all of them are lost; add rows down to a loss of 1"
        )
    if above * table.packet_loss[-1] > _MAX_ASSUMED_LOSS:
        yield (
            f"radio.packet_errors: {above:.0%} of a link's packets have an SNR above the table's highest, "
            f"{highest_db:g} dB, and keep its loss of {table.packet_loss[-1]:g}; add rows up to "
            f"{mean_snrs_db.max() + 10 * np.log10(gains[-1]):.0f} dB, or to a loss of 0"
        )


def _find_columns(header: CellRow, source: str) -> dict[str, int]:
    """Return the place of each column that the header names."""
    labels = [re.sub(r"[\W_]", "", cell.lower()) for cell in header.cells]
    places = {}
    for column, names in _NAMES.items():
        found = [place for place, label in enumerate(labels) if label in names]
        if len(found) > 1:
            raise BadInput(f"{source}: line {header.line}: has {len(found)} columns for {column}; keep one")
        if found:
            places[column] = found[0]
    if "snr_db" not in places and any(label.startswith("ebn") for label in labels):
        raise BadInput(
            f"{source}: line {header.line}: has Eb/N0; add a column snr_db with Es/N0, which is "
            "Eb/N0 + 10 log10(bits per symbol * code rate)"
        )
    if not {"snr_db", "packet_loss"} <= places.keys():
        shown = ",".join(header.filled)[:60]
        raise BadInput(f"{source}: line {header.line}: is {shown!r}; expected the header snr_db,packet_loss")
    return places


def _read_point(row: CellRow, header: CellRow, places: dict[str, int], source: str) -> _Point:
    where = f"{source}: line {row.line}"
    if any(row.cells[len(header.cells) :]) or len(row.cells) <= max(places.values()):
        raise BadInput(
            f"{where}: has {len(row.cells)} cells; expected {len(header.cells)}, as in line {header.line}"
        )
    values = {}
    for column, place in places.items():
        cell = row.cells[place]
        value = number(cell.removesuffix("%").replace(",", "."))
        if value is None or not isfinite(value):
            raise BadInput(f"{where}: {column} is {cell[:40]!r}; expected a number")
        if column == "snr_db":
            if not SNR_MIN_DB <= value <= SNR_MAX_DB:
                raise BadInput(f"{where}: snr_db is {cell}; expected {SNR_MIN_DB:g} to {SNR_MAX_DB:g} dB")
        else:
            value /= 100 if "%" in cell + header.cells[place] else 1
            if not 0 <= value <= 1:
                raise BadInput(f"{where}: {column} is {cell}; expected 0 to 1, or a percentage such as 20%")
        values[column] = value
    loss = values["packet_loss"]
    ber = values.get("ber")
    if ber is not None and (ber > loss or (loss and not ber)):
        raise BadInput(
            f"{where}: ber is {ber:g} at a packet loss of {loss:g}; expected the share of wrong bits in all "
            "packets, which is at most the loss, and 0 only without loss"
        )
    return _Point(values["snr_db"], loss, ber, row.line)


def _check_order(points: list[_Point], source: str) -> None:
    """Raise BadInput unless each SNR occurs once, and the loss never rises with it."""
    for low, high in pairwise(points):
        where = f"{source}: line {high.line}"
        if low.snr_db == high.snr_db:
            raise BadInput(f"{where}: repeats the {low.snr_db:g} dB of line {low.line}; keep one curve")
        if low.packet_loss < high.packet_loss:
            raise BadInput(
                f"{where}: packet_loss is {high.packet_loss:g} at {high.snr_db:g} dB, but "
                f"{low.packet_loss:g} at {low.snr_db:g} dB; it must not rise with the SNR"
            )


def _residual_bers(points: list[_Point]) -> tuple[float, ...]:
    """Return the share of wrong bits in a lost packet; a point without loss has that of the point below."""
    shares = [0.5]
    for point in points:
        shares.append(point.ber / point.packet_loss if point.ber else shares[-1])
    return tuple(shares[1:])
