"""Gossip of a large model over the ideal radio, bucket by bucket, with the results of `IdealExchange`.

A device sends bucket k + WINDOW once it has bucket k of all its neighbours, which bounds the buffers at both
ends. A neighbour that gets no message gets void buckets for that purpose. The weighted mean mixes each bucket
at once; other methods get whole messages.
"""
# See docs/decisions/0140-large-models-pass-in-buckets.md

from collections import Counter, deque
from collections.abc import Mapping, Sequence
from typing import NamedTuple

import numpy as np
import torch

from node.aggregation.exchange_loop import ExchangeLoop
from node.aggregation.gossip.gossip import Encoded
from node.aggregation.mixing import WeightedSum, mixing_step
from node.host.checkpoint import State
from node.host.stopwatch import Stopwatch
from node.peers.frame_filter import Frame, FrameStatus
from node.peers.neighbours import Stamp
from node.radio.buckets import WINDOW, BucketFrames, unpack_values
from node.radio.link_layer import LinkLayer
from node.radio.packets import finite, is_finite, rounding_stream
from node.transport.payloads import MAX_BUCKETS_IN_FLIGHT, SendBuffer
from protocol.experiment.sections.aggregation import Aggregation
from protocol.wire.codecs.codec import Chunk
from protocol.wire.device_stats import DeviceStats
from protocol.wire.frame import Header, Kind


class _Message(NamedTuple):
    values: torch.Tensor
    receivers: Sequence[int]
    rounding: np.random.Generator | None


class BucketExchange:
    """Exchanges buckets with the neighbours; a bucket that is missing counts as lost packets."""

    max_energy_j = 0.0

    def __init__(
        self,
        link_layer: LinkLayer,
        loop: ExchangeLoop,
        buckets: Sequence[Chunk],
        arrived: WeightedSum | None,
        x: torch.Tensor,
        aggregation: Aggregation,
    ) -> None:
        """arrived: gets the messages; None: they are mixed into this device's own message instead."""
        self._link_layer, self._peers, self._radio = link_layer, link_layer.peers, link_layer.radio
        self._loop, self._buckets, self._arrived, self._aggregation = loop, buckets, arrived, aggregation
        self._num_packets = sum(bucket.layout.num_packets for bucket in buckets)
        self._modulation = self._radio.grid.access.modulations[0]
        self._frames = BucketFrames(self._peers)
        self._sums = {layout: WeightedSum(layout, x) for layout in {bucket.layout for bucket in buckets}}
        self._x = x
        self._messages: list[_Message] = []
        self._xhat: torch.Tensor | None = None
        self._in_place: dict[int, SendBuffer] = {}
        self.mean_stats = DeviceStats()

    def state_dict(self) -> State:
        """Return nothing: every round begins anew."""
        return {}

    def load_state_dict(self, state: State) -> None:
        """Do nothing."""

    def encode(self, x: torch.Tensor, round_: int, gossip_step: int, stats: DeviceStats) -> Encoded:
        """Take the message for all neighbours; it is encoded, and xhat written, during the exchange."""
        receivers = list(self._radio.row.shares)
        is_sent = bool(receivers) or not self._radio.links_change
        self._messages = [_Message(x, receivers, self._rounding(round_, gossip_step))] if is_sent else []
        self._is_rounded = is_sent and self._buckets[0].layout.kind != "float32"
        if self._arrived is None:
            self._x = x
        elif self._is_rounded:
            self._xhat = torch.empty_like(x)
        return Encoded({}, self._xhat)

    def encode_each(
        self,
        messages: Mapping[int, torch.Tensor],
        own: torch.Tensor,
        round_: int,
        gossip_step: int,
        stats: DeviceStats,
    ) -> Encoded:
        """Take a message for each of some neighbours."""
        self._messages = [
            _Message(x, [to], self._rounding(round_, gossip_step)) for to, x in messages.items()
        ]
        self._is_rounded = False
        return Encoded({}, None)

    def begin(self, sent: Encoded, round_: int, gossip_step: int) -> None:
        """Enter a gossip step."""
        self._peers.inbox.begin(round_, gossip_step)
        if self._arrived is not None:
            self._arrived.clear_()
        self._part, self._step_size = gossip_step, mixing_step(self._aggregation, round_)
        self._window, self._was_stalled = WINDOW, True
        self._next = self._next_packet = 0
        self._unmixed: deque[torch.Tensor | None] = deque()
        """The buckets from `_next` on that were sent, as neighbours decode them; None if they are exact."""
        self._awaited = set(self._radio.row.partners)
        self._headers: dict[int, Header] = {}
        self._packets_lost: Counter[int] = Counter()

    def advance(self, watch: Stopwatch) -> bool:
        """Send the buckets that are due, and mix those that are complete; True after the last one."""
        if self._loop.is_stalled and not self._was_stalled:
            # One more bucket renews the deadline of the neighbours that wait for this device, so that only
            # the silent one is given up.
            self._window = min(self._window + 1, MAX_BUCKETS_IN_FLIGHT)
        self._was_stalled, inbox = self._loop.is_stalled, self._peers.inbox
        while self._next < len(self._buckets):
            while len(self._unmixed) < min(self._window, len(self._buckets) - self._next):
                self._unmixed.append(self._send(self._next + len(self._unmixed)))
            watch.lap("encode")
            if [one for one in self._awaited if inbox.await_bucket(one, part=self._part, bucket=self._next)]:
                return False
            # One that is heard again may be a round behind: it is awaited in the next gossip step.
            self._awaited = {one for one in self._awaited if not inbox.is_gone(one)}
            self._mix_next()
            watch.lap("mix")
        return True

    def end(self) -> float:
        """Count each neighbour's buckets as one frame; return the simulated time of the latest [s]."""
        radio, end_air_s = self._radio, self._radio.air_s
        self._messages, self._xhat = [], None
        for device in radio.row.partners:
            counters, header = radio.counters(device), self._headers.get(device)
            if self._packets_lost[device]:  # the loss may be one-sided, so corrections must begin anew
                self._link_layer.record_missing(device)
            if header is None or device not in radio.row.weights:
                continue
            end_air_s = max(end_air_s, header.air_s)
            if header.payload_bytes:
                counters.attempts += 1
                counters.packets_lost += self._packets_lost[device]
                if header.correction_epoch != self._peers.epoch.number:
                    self._peers.inbox.dropped[device, FrameStatus.RESTARTING] += 1
        return end_air_s

    def _rounding(self, round_: int, gossip_step: int) -> np.random.Generator | None:
        layout, device = self._buckets[0].layout, self._peers.device
        return rounding_stream(layout, self._radio.seed, round_, part=gossip_step, device=device)

    def _send(self, number: int) -> torch.Tensor | None:
        """Send a bucket of each message; return that of a common one as it is decoded, unless it is exact."""
        peers, radio, bucket, decoded = self._peers, self._radio, self._buckets[number], None
        stamp = Stamp(radio.air_s, self._part, 0, self._modulation, bucket=number)
        without = set(radio.row.partners)
        for values, receivers, rounding in self._messages:
            if outgoing := self._frames.in_place(values[bucket.values], bucket.layout):
                self._in_place[number] = outgoing
            else:
                outgoing, num_out_of_range = self._frames.pack(values[bucket.values], bucket.layout, rounding)
                radio.values_out_of_range += num_out_of_range
            if self._is_rounded:  # statistics in float32 would be a view of a buffer that is reused
                decoded = unpack_values(outgoing, bucket.layout, like=values).clone()
            readers = (one for one in receivers if number < WINDOW or not peers.inbox.has_ended(one))
            reached = peers.send(readers, Kind.PARAMETERS, outgoing, stamp)
            for device in () if number else reached:
                radio.counters(device).packets_sent += self._num_packets
            without.difference_update(receivers)
        for device in without:
            void = stamp._replace(modulation=None, final=device in radio.row.shares)
            peers.send_void((device,), Kind.PARAMETERS, void)
        return decoded

    def _mix_next(self) -> None:
        bucket, xhat, row = self._buckets[self._next], self._unmixed.popleft(), self._radio.row
        if outgoing := self._in_place.pop(self._next, None):
            self._peers.complete(outgoing)
        for device in row.partners:
            frame = self._peers.inbox.take(device, Kind.PARAMETERS, part=self._part, bucket=self._next)
            if frame is None:
                self._packets_lost[device] += bucket.layout.num_packets
                continue
            self._headers[device] = frame.header
            shares_epoch = frame.header.correction_epoch == self._peers.epoch.number
            if device in row.weights and shares_epoch and not frame.is_void:
                self._add(device, frame, bucket)
        if self._arrived is None:
            total = self._sums[bucket.layout]
            total.mix_(self._x[bucket.values], xhat, self._step_size)
            total.clear_()
        elif self._xhat is not None and xhat is not None:
            self._xhat[bucket.values] = xhat
        self._next += 1
        self._next_packet += bucket.layout.num_packets

    def _add(self, device: int, frame: Frame, bucket: Chunk) -> None:
        layout, weight = bucket.layout, self._radio.row.weights[device]
        xj = unpack_values(frame, layout, like=self._x)
        if (usable := None if is_finite(xj) else finite(xj, layout)) is not None:
            self._radio.counters(device).packets_not_finite += int(np.count_nonzero(~usable))
            if not usable.any():
                return
        if self._arrived is not None:
            self._arrived.of(device).add_bucket_(xj, weight, bucket, self._next_packet, usable)
        elif usable is None:
            self._sums[layout].add_whole_(xj, weight)
        else:
            self._sums[layout].add_(xj, weight, usable)
        self._radio.sources.add_gossip(device)
