"""Segmentation of the model into frames, and the symbols that these need at each SNR.

Legend: p is the probability that a packet is lost in one attempt, A the largest number of attempts, P the
number of packets in a frame. A packet is sent 1 + p + ... + p^(A-1) times on average, with all its attempts
in one fade. A frame is retransmitted for the k-th time if any of its packets needs it, which has the
probability 1
- (1 - p^k)^P. Derived for this project.
"""

from collections import Counter
from dataclasses import dataclass
from functools import lru_cache
from typing import NamedTuple

import numpy as np

from protocol.arrays import Floats
from protocol.experiment.experiment import Experiment
from protocol.experiment.sections.radio import Modulation, Radio
from protocol.link.access.medium_access import partial_mean_bits
from protocol.link.airtime import HEADER_BITS, side_symbols
from protocol.radio.modulation import bit_rate_bps, permitted
from protocol.radio.packet_errors import PacketErrorTable
from protocol.radio.phy import fragments_s
from protocol.radio.rate import adapt_rate
from protocol.radio.shannon import airtime_share
from protocol.theory.fading_distributions import fewer_gains
from protocol.wire.codecs.codec import Layout
from protocol.wire.device_stats import STATS_BITS

_LOWEST_DB, _HIGHEST_DB = -20.0, 60.0
"""Range of SNRs for which costs are tabulated; outside it the nearest value is used."""
_LOWEST_CHIRP_DB = -30.0
"""Chirps are received far below the noise."""
_SHANNON_DB = -40.0, 120.0
"""The Shannon rate has no slowest and no fastest modulation."""
_FADED_STEP_DB, _STEP_DB = 0.25, 0.01
"""Costs are interpolated between the points; without fading they jump from rate to rate."""
_NUM_FADES = 200


@dataclass(frozen=True)
class Segmentation:
    """The model in num_frames frames, each with its own packets."""

    num_frames: int
    num_bits: int
    """Bits of all packets."""
    num_packets: int
    """Packets of all frames."""
    most_packets: int
    """Packets of the largest frame."""
    packet_bits: int
    """Bits of a full packet."""
    side_bits: int
    """Side information of all frames together, headers included."""
    slowest: Modulation
    """With adaptive rates: the slowest permitted modulation."""
    sizes: tuple[tuple[int, int], ...] = ()
    """Bytes of packets, and how many have this size."""

    @classmethod
    def of(
        cls, layouts: tuple[Layout, ...], experiment: Experiment, *, slowest: Modulation, scheduled: bool
    ) -> "Segmentation":
        """Split the model into frames of these layouts; scheduled: they are for a tree or a ring."""
        largest = max(layouts, key=lambda layout: layout.payload_bytes)
        num_packets = sum(layout.num_packets for layout in layouts)
        each = HEADER_BITS + (STATS_BITS if experiment.announces_steps else 0)
        per_packet = partial_mean_bits(has_stamps=experiment.codec.has_memory) if scheduled else 0
        sizes = Counter[int]()
        for layout in (section.layout for frame in layouts for section in frame.sections):
            sizes[int(layout.packet_bits[0]) // 8] += layout.num_packets - 1
            sizes[int(layout.packet_bits[-1]) // 8] += 1
        return cls(
            num_frames=len(layouts),
            num_bits=sum(layout.num_bits for layout in layouts),
            num_packets=num_packets,
            most_packets=largest.num_packets,
            packet_bits=largest.max_packet_bits,
            side_bits=len(layouts) * each + per_packet * num_packets,
            slowest=slowest,
            sizes=tuple(sizes.items()),
        )

    def rates_bps(self, radio: Radio, bandwidth_hz: float) -> Floats:
        """Return the bit rate of its packets with each permitted modulation, after preambles and gaps."""
        if not radio.is_real:
            return np.array([bit_rate_bps(radio, m, bandwidth_hz) for m in permitted(radio)])
        all_s = [sum(num * fragments_s(radio, size, m) for size, num in self.sizes) for m in permitted(radio)]
        return self.num_bits / np.array(all_s) * (bandwidth_hz / radio.bandwidth_hz)


class Symbols(NamedTuple):
    """Symbols for a whole model on each link, as arrays of one shape."""

    data: Floats
    acks: Floats
    lost: Floats
    """Share of packets lost after all retransmissions."""


def symbols_at(
    snrs_db: Floats, radio: Radio, cut: Segmentation, tables: tuple[PacketErrorTable, ...], *, faded: bool
) -> Symbols:
    """Return the symbols for a model in a tree or ring at each SNR; faded: the SNRs are means over fading."""
    step_db = _FADED_STEP_DB if faded else _STEP_DB
    on_grid = _symbols_on_grid(radio, cut, tables, faded=faded)
    lowest_db, highest_db = _range_db(radio)
    at = (np.clip(snrs_db, lowest_db, highest_db) - lowest_db) / step_db
    below = np.minimum(at.astype(np.intp), len(on_grid.data) - 2)
    share = at - below
    return Symbols(*(of_grid[below] * (1 - share) + of_grid[below + 1] * share for of_grid in on_grid))


def num_loss_units(radio: Radio, cut: Segmentation) -> float:
    """Return how many parts of a frame are lost independently: its packets, or only the whole message."""
    return 1.0 if radio.loss_unit == "message" else cut.num_packets / cut.num_frames


def _range_db(radio: Radio) -> tuple[float, float]:
    if radio.modulation == "shannon":
        return _SHANNON_DB
    return _LOWEST_CHIRP_DB if radio.phy.kind == "chirp" else _LOWEST_DB, _HIGHEST_DB


@lru_cache(maxsize=32)
def _symbols_on_grid(
    radio: Radio, cut: Segmentation, tables: tuple[PacketErrorTable, ...], *, faded: bool
) -> Symbols:
    attempts, gains = radio.attempts, fewer_gains(radio.fade, _NUM_FADES) if faded else np.ones(1)
    step_db = _FADED_STEP_DB if faded else _STEP_DB
    lowest_db, highest_db = _range_db(radio)
    points_db = lowest_db + step_db * np.arange(round((highest_db - lowest_db) / step_db) + 1)
    snr = 10 ** (points_db[:, None] / 10) * gains
    places, p = adapt_rate(radio, snr, cut.packet_bits, tables, slowest=cut.slowest)
    rates = cut.rates_bps(radio, 1.0)[places]
    if radio.follows_capacity:
        rates = rates / airtime_share(radio, snr)
    packets = cut.num_packets / cut.num_frames
    sent = sum(p**k for k in range(attempts))
    on_air = sum(1 - (1 - p**k) ** num_loss_units(radio, cut) for k in range(1, attempts)) + np.ones_like(p)
    side_bits = cut.side_bits / cut.num_frames
    side = cut.side_bits * (side_symbols(radio, side_bits) / side_bits)
    # A retransmission has a header and a bitmap of its packets.
    retransmissions = cut.num_frames * (on_air - 1) * side_symbols(radio, HEADER_BITS + packets)
    ack = side_symbols(radio, HEADER_BITS + cut.most_packets) if attempts > 1 else 0.0
    return Symbols(
        data=(cut.num_bits * sent / rates + (side + retransmissions)).mean(axis=1),
        acks=(cut.num_frames * on_air * ack).mean(axis=1),
        lost=(p**attempts).mean(axis=1),
    )
