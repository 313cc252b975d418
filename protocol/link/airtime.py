"""Airtime: how long packets, side information and analog amplitudes occupy the channel.

Side information (headers, bitmaps, norms) is assumed to be error-free. The textbook radio sends it with
uncoded BPSK. A real radio sends it in packets of its own, as many as it needs, at its slowest rate.
With `radio.side_information = "free"` it takes no time.
"""

from functools import lru_cache
from math import ceil

import numpy as np

from protocol.arrays import Floats
from protocol.experiment.sections.radio import Modulation, Radio
from protocol.radio.modulation import BITS_PER_SYMBOL, ROBUST, bit_rate_bps
from protocol.radio.phy import fragments_s
from protocol.wire.codecs.codec import Layout
from protocol.wire.frame import HEADER_BYTES

HEADER_BITS = 8 * HEADER_BYTES


class Airtime:
    """Base of a class that has a radio and the bandwidth of a link."""

    radio: Radio
    bandwidth_hz: float

    def side_airtime_s(self, bits: int) -> float:
        """Return the airtime of side information, header included."""
        return side_symbols(self.radio, HEADER_BITS + bits) / self.bandwidth_hz

    def packets_airtime_s(self, bits: float, modulation: Modulation) -> float:
        """Return the airtime of a packet with this number of information bits."""
        if self.radio.is_real:
            return fragments_s(self.radio, ceil(bits / 8), modulation)
        return bits / bit_rate_bps(self.radio, modulation, self.bandwidth_hz)

    def payload_airtime_s(self, layout: Layout, modulation: Modulation) -> float:
        """Return the airtime of all packets of a frame."""
        if not self.radio.is_real:
            return self.packets_airtime_s(layout.num_bits, modulation)
        total_s = 0.0
        for section in layout.sections:
            full_s, last_s = self._full_and_last_s(section.layout, modulation)
            total_s += (section.layout.num_packets - 1) * full_s + last_s
        return total_s

    def each_airtime_s(self, layout: Layout, modulation: Modulation) -> Floats:
        """Return the airtime of each packet of a frame, shape (num_packets,)."""
        if not self.radio.is_real:
            return np.multiply(self.packets_airtime_s(1.0, modulation), layout.packet_bits, dtype=np.float64)
        each_s = np.empty(layout.num_packets)
        for section in layout.sections:
            own_s = each_s[section.packets]
            own_s[:], own_s[-1] = self._full_and_last_s(section.layout, modulation)
        return each_s

    def _full_and_last_s(self, layout: Layout, modulation: Modulation) -> tuple[float, float]:
        full_s, last_s = (self.packets_airtime_s(int(layout.packet_bits[k]), modulation) for k in (0, -1))
        return full_s, last_s

    def frame_airtime_s(self, layout: Layout, modulation: Modulation, *, side_bits: int = 0) -> float:
        """Return the airtime of a frame: header, side information and packets."""
        return self.payload_airtime_s(layout, modulation) + self.side_airtime_s(side_bits)

    def symbols_airtime_s(self, num_values: float) -> float:
        """Return the airtime of analog amplitudes; a complex symbol carries two of them."""
        return num_values / (2 * self.bandwidth_hz)


def side_symbols(radio: Radio, bits: float) -> float:
    """Return the airtime of a header with its side information, of so many bits, times the bandwidth."""
    if radio.has_free_side_information:
        return 0.0
    if not radio.is_real:
        return bits / BITS_PER_SYMBOL[ROBUST]
    return fragments_s(_most_robust(radio), ceil(bits / 8), ROBUST) * radio.bandwidth_hz


@lru_cache(maxsize=8)
def _most_robust(radio: Radio) -> Radio:
    return radio.model_copy(update={"code_rate": 0.5})
