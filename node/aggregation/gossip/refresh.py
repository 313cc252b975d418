"""Digital refresh of the copies on which analog differences are based.

A refresh is a digital gossip step over the same links, and is mixed like any other. In addition, a packet
that arrived from all neighbours replaces the noisy sum of their copies. If a packet is missing from even one
neighbour, the old copies stay, because a sum cannot be taken apart. Every device then tells its neighbours
which packets it replaced, so that both ends of a link continue from the same copy.
"""
# See docs/decisions/radio.md#analog-differences

from math import inf

import numpy as np
import torch

from node.aggregation.gossip.digital import DigitalExchange
from node.aggregation.gossip.mixers import Mixer
from node.aggregation.gossip.neighbour_copies import Copies
from node.aggregation.mixing import WeightedSum
from node.host.stopwatch import Stopwatch
from node.peers.neighbours import Stamp
from node.radio.buckets import Encoded, cut_frame
from node.radio.codecs.codec import Codec
from node.radio.link_layer import LinkLayer
from node.radio.packets import spans
from node.radio.phy import FrameFormat
from node.radio.round_links import SlotTiming
from node.transport.payloads import SendBuffer
from protocol.experiment.sections.aggregation import Aggregation
from protocol.wire.codecs.codec import Layout
from protocol.wire.device_stats import DeviceStats
from protocol.wire.frame import Kind


class Refresh:
    """Runs the refreshes of one device, throughout the run."""

    def __init__(
        self, link_layer: LinkLayer, grid: SlotTiming, layout: Layout, arrived: WeightedSum, copies: Copies
    ) -> None:
        self._peers = link_layer.peers
        self._radio = link_layer.radio
        self._access = grid.access
        self._layout = layout
        self._arrived = arrived
        self._copies = copies
        # The round deadline is meant for analog sums, which take a fraction of the time.
        one_step = Aggregation(gossip_steps=1, round_deadline_air_s=inf)
        codec = Codec(self._peers, self._radio)
        buckets = cut_frame(FrameFormat(0, layout))
        self._gossip = DigitalExchange(link_layer, codec, Mixer(arrived), buckets, one_step, grid=grid)
        self._x = torch.empty(0)
        self._gossip_step = 0
        self._end_air_s = 0.0
        self._awaited: list[int] | None = None
        """Neighbours whose bitmaps of replaced packets are awaited; None until this device has sent its
        own."""

    @staticmethod
    def payload_bytes(layout: Layout) -> dict[Kind, int]:
        """Return the payload size of each kind of frame [bytes]."""
        sizes = DigitalExchange.payload_bytes(layout, adaptive=False)
        return sizes | {Kind.REFRESHED: sizes[Kind.ACK]}

    def encode(self, x: torch.Tensor, round_: int, gossip_step: int, stats: DeviceStats) -> Encoded:
        """Encode the parameters x, shape (num_values,), as radio packets, once for all neighbours."""
        self._x = x
        self._gossip_step = gossip_step
        self._awaited = None
        return self._gossip.encode(x, round_, gossip_step, stats)

    def begin(self, sent: Encoded, round_: int, gossip_step: int) -> None:
        """Send the whole frame to every neighbour, and await the neighbours' frames and ACKs."""
        self._gossip.begin(sent, round_, gossip_step)
        self._peers.inbox.await_(self._peers.neighbours, Kind.REFRESHED, part=gossip_step)

    def advance(self, watch: Stopwatch) -> bool:
        """Complete the gossip step, replace copies here, then read which copies the neighbours replaced."""
        if self._awaited is None:
            if not self._gossip.advance(watch):
                return False
            self._end_air_s = self._gossip.end()
            self._awaited = list(self._peers.neighbours)
            self._replace()
        inbox = self._peers.inbox
        while self._awaited and not inbox.may_come(self._awaited[0], Kind.REFRESHED):
            self._receive(self._awaited.pop(0))
        return not self._awaited

    def end(self) -> float:
        """Return the simulated time at which the last frame sent or awaited here has ended [s]."""
        return self._end_air_s

    def _replace(self) -> None:
        """Replace the packets that arrived from all remaining neighbours, and tell these which ones."""
        inbox = self._peers.inbox
        neighbours = self._peers.neighbours
        if not neighbours:
            return
        replaced = np.ones(self._layout.num_packets, dtype=np.bool_)
        for device in neighbours:
            if not inbox.has_ended(device):
                replaced &= self._gossip.mixed.get(device, False)
        self._copies.replace(self._arrived, replaced)
        start_air_s = self._access.ack_start_s(self._end_air_s, self._radio.links.grid.slot, 0)
        end_air_s = start_air_s + self._access.ack_turn_s
        stamp = Stamp(start_air_s, self._gossip_step)
        if not self._radio.meter.can_send_until(end_air_s):
            self._peers.send_void(neighbours, Kind.REFRESHED, stamp)
            return
        reached = self._peers.send(neighbours, Kind.REFRESHED, SendBuffer(np.packbits(replaced)), stamp)
        if reached:
            self._radio.meter.ledger.transmit(reached, self._access.ack_turn_s, start_air_s=start_air_s)
            self._end_air_s = end_air_s

    def _receive(self, device: int) -> None:
        """Record which packets a neighbour has replaced in its copy of this device's parameters."""
        frame = self._peers.inbox.get(device, Kind.REFRESHED, part=self._gossip_step)
        if frame is None or frame.is_void:
            return
        replaced = np.unpackbits(frame.payload, count=self._layout.num_packets).view(np.bool_)
        self._copies.move(device, self._x, spans(replaced, self._layout))
        self._radio.meter.ledger.receive(device, self._access.ack_turn_s)
        self._end_air_s = max(self._end_air_s, frame.header.air_s + self._access.ack_turn_s)
