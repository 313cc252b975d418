"""Airtime: how long packets, side information and analog amplitudes occupy the channel.

Side information (headers, bitmaps, norms) is sent with BPSK and assumed to be error-free.
"""

from protocol.experiment.radio import Modulation, Radio
from protocol.radio.modulation import BITS_PER_SYMBOL, ROBUST, bit_rate_bps
from protocol.wire.codec import Layout
from protocol.wire.frame import HEADER_BYTES

HEADER_BITS = 8 * HEADER_BYTES


class Airtime:
    """Base of a class that has a radio and the bandwidth of a link."""

    radio: Radio
    bandwidth_hz: float

    def side_airtime_s(self, bits: int) -> float:
        """Return the airtime of side information, header included."""
        return (HEADER_BITS + bits) / (self.bandwidth_hz * BITS_PER_SYMBOL[ROBUST])

    def packets_airtime_s(self, bits: float, modulation: Modulation) -> float:
        """Return the airtime of packets with this number of information bits."""
        return bits / bit_rate_bps(self.radio, modulation, self.bandwidth_hz)

    def frame_airtime_s(self, layout: Layout, modulation: Modulation, *, side_bits: int = 0) -> float:
        """Return the airtime of a frame: header, side information and packets."""
        return self.packets_airtime_s(layout.num_bits, modulation) + self.side_airtime_s(side_bits)

    def symbols_airtime_s(self, num_values: float) -> float:
        """Return the airtime of analog amplitudes; a complex symbol carries two of them."""
        return num_values / (2 * self.bandwidth_hz)
