"""The size and the airtime of the frames that a policy schedules."""

from dataclasses import dataclass

import numpy as np

from protocol.arrays import Floats, Int64s
from protocol.link.access.medium_access import Access
from protocol.radio.modulation import permitted
from protocol.radio.packet_errors import PacketErrorTable
from protocol.radio.rate import adapt_rate
from protocol.radio.shannon import airtime_share
from protocol.wire.codecs.codec import Layout
from protocol.wire.codecs.rounded import on_air


@dataclass(frozen=True)
class Frames:
    """The frames of gossip, or the uplinks of a server."""

    access: Access
    layout: Layout
    tables: tuple[PacketErrorTable, ...] = ()

    def airtime_s(self, snr: Floats, bits: Int64s) -> Floats:
        """Return the airtime of each sender's first attempt in the default band; snr: its Es/N0, linear."""
        access, radio = self.access, self.access.radio
        if radio.kind != "digital":
            return np.full(len(snr), access.symbols_airtime_s(self.layout.coded.num_values))
        found = np.empty(len(snr))
        for number in np.unique(bits).tolist():
            layout, which = on_air(self.layout, number), bits == number
            payloads_s = np.array([access.payload_airtime_s(layout, one) for one in access.modulations])
            if radio.follows_capacity:
                payloads_s = payloads_s * airtime_share(radio, snr[which])
            elif len(payloads_s) > 1:
                places, _ = adapt_rate(
                    radio, snr[which], layout.max_packet_bits, self.tables, slowest=access.slowest
                )
                payloads_s = payloads_s[places - len(permitted(radio))]  # slower rates may be left out
            found[which] = payloads_s + access.side_airtime_s(0)
        return found
