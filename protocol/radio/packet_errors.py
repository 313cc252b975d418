"""Packet errors over AWGN as a table over the SNR, and interpolation between its points.

Legend: snr_db instantaneous Es/N0 (energy per symbol over noise density) in dB. A table is simulated
(node/radio/ldpc_tables.py), read from a file (coordinator/network/error_table.py), or constant
(`radio.packet_loss`). Tables are sent as data, so that only one process needs the decoder or the file.
"""
# See docs/decisions/radio.md#the-assumptions-of-papers

from functools import lru_cache
from itertools import pairwise
from typing import Annotated, Self, TypeAlias

import numpy as np
from pydantic import ConfigDict, Field, PositiveInt, model_validator

from protocol.arrays import Floats
from protocol.documented import Documented
from protocol.experiment.sections.radio import SNR_MIN_DB, Modulation, Radio

Probability: TypeAlias = Annotated[float, Field(ge=0, le=1)]


class PacketErrorTable(Documented):
    """Packet loss of one packet size, modulation and code, and the bit-error rate of lost packets.

    The tuples have one entry per grid point, with ascending SNR. The loss never rises with the SNR.
    """

    model_config = ConfigDict(frozen=True, extra="forbid")

    modulation: Modulation
    """Gray-mapped constellation."""
    code_rate: Annotated[float, Field(gt=0, le=1)]
    """Information bits per coded bit."""
    packet_bits: PositiveInt | None = None
    """Information bits of a simulated packet, CRC included."""
    snr_db: Annotated[tuple[Annotated[float, Field(allow_inf_nan=False)], ...], Field(min_length=1)]
    """Grid of Es/N0 in dB."""
    packet_loss: tuple[Probability, ...]
    """Share of packets with at least one wrong information bit after decoding."""
    residual_ber: tuple[Annotated[float, Field(gt=0, le=1)], ...] | None = None
    """Mean share of wrong information bits in a lost packet; if none was lost, that of the point below.
    None if it is unknown."""
    num_packets: tuple[PositiveInt, ...]
    """Number of simulated packets."""

    @model_validator(mode="after")
    def _check_table(self) -> Self:
        num_points = len(self.snr_db)
        for name in ("packet_loss", "residual_ber", "num_packets"):
            values = getattr(self, name)
            if values is not None and len(values) != num_points:
                raise ValueError(f"{name}: needs one entry for each of the {num_points} points of snr_db")
        if any(low >= high for low, high in pairwise(self.snr_db)):
            raise ValueError("snr_db: must rise from point to point")
        if any(low < high for low, high in pairwise(self.packet_loss)):
            raise ValueError("packet_loss: must not rise with the SNR")
        return self


def table_in_use(radio: Radio, table: PacketErrorTable | None) -> PacketErrorTable | None:
    """Return the constant table of `radio.packet_loss` if that is set, and otherwise the given table."""
    if radio.snr == "none" and radio.packet_loss and not isinstance(radio.packet_loss, str):
        return _constant_table(radio.modulation, radio.code_rate, radio.packet_loss)
    return table


@lru_cache(maxsize=8)
def _constant_table(modulation: Modulation, code_rate: float, loss: float) -> PacketErrorTable:
    return PacketErrorTable(
        modulation=modulation,
        code_rate=code_rate,
        snr_db=(SNR_MIN_DB,),
        packet_loss=(loss,),
        num_packets=(1,),
    )


def packet_loss(table: PacketErrorTable, snr_db: Floats) -> Floats:
    """Return the packet loss at snr_db, any shape; its logarithm is interpolated linearly in dB.

    Below the grid every packet is lost. Above it the loss is that of the last point, which is 0 in a complete
    table. A simulation of n packets cannot distinguish no loss from a loss below 1 / n, so a point without
    loss counts as half a packet in n for the interpolation towards it.
    """
    losses = np.array(table.packet_loss)
    resolved = np.maximum(losses, 0.5 / np.array(table.num_packets))
    logarithms = np.minimum.accumulate(np.log(resolved))
    between = np.exp(np.interp(snr_db, table.snr_db, logarithms))
    above = np.where(snr_db >= table.snr_db[-1], losses[-1], between)
    loss: Floats = np.where(snr_db < table.snr_db[0], 1.0, above)
    return loss


def residual_ber(table: PacketErrorTable, snr_db: Floats) -> Floats:
    """Return the share of wrong information bits in a packet lost at snr_db, any shape: linear in dB.

    Outside the grid it is that of the nearest end. It is 0 if the table has none.
    """
    if table.residual_ber is None:
        return np.zeros_like(snr_db)
    return np.interp(snr_db, table.snr_db, table.residual_ber)
