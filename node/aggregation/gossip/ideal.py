"""Gossip over the ideal radio, whose frames arrive whole or not at all.

Frames and results are those of `DigitalExchange`. But without airtime, bit errors and acknowledgements, the
link layer has nothing to decide, and its bookkeeping would take a tenth of a small model's round.
"""

import numpy as np

from node.aggregation.gossip.digital import DigitalExchange
from node.aggregation.gossip.gossip import Encoded
from node.host.stopwatch import Stopwatch
from node.peers.frame_filter import Frame, FrameStatus
from node.peers.neighbours import Stamp
from node.radio.packets import decode_packets, finite, is_finite
from protocol.wire.frame import Kind


class IdealExchange(DigitalExchange):
    """Exchanges whole frames with the neighbours, for experiments without `needs_link_layer`."""

    _awaited: list[int]
    """Neighbours whose frames are still to be added, the next one last."""
    _end_air_s: float

    @property
    def max_energy_j(self) -> float:
        """Zero: an ideal radio takes no energy."""
        return 0.0

    def begin(self, sent: Encoded, round_: int, gossip_step: int) -> None:
        """Send the neighbours their frames, or silence, and await theirs."""
        peers, radio, row = self._peers, self._radio, self._radio.row
        self._clear_for(gossip_step)
        self._end_air_s, self._awaited = radio.air_s, list(reversed(row.partners))
        peers.inbox.begin(round_, gossip_step)
        stamp = Stamp(radio.air_s, gossip_step, 0, self._fixed_grid.access.modulations[0])
        for outgoing, devices in sent.receivers().items():
            for device in peers.send(devices, Kind.PARAMETERS, outgoing, stamp):
                radio.counters(device).packets_sent += self._layout.num_packets
        for device in row.partners:
            if device not in sent.outgoing:
                void = Stamp(radio.air_s, gossip_step, final=device in row.shares)
                peers.send_void((device,), Kind.PARAMETERS, void)
        peers.inbox.await_(row.partners, Kind.PARAMETERS, part=gossip_step)

    def advance(self, watch: Stopwatch) -> bool:
        """Accumulate the frames that have come, in neighbour order; True once no more can come."""
        inbox, awaited, step = self._peers.inbox, self._awaited, self._gossip_step
        while awaited and not inbox.may_come(awaited[-1], Kind.PARAMETERS, step):
            device = awaited.pop()
            if (frame := inbox.take(device, Kind.PARAMETERS, part=step)) is None:
                self._link_layer.record_missing(device)
            else:
                self._add(device, frame)
        watch.lap("decode")
        return not awaited

    def end(self) -> float:
        """Return the simulated time at which the last neighbour has sent [s]."""
        return self._end_air_s

    def _add(self, device: int, frame: Frame) -> None:
        counters, weight = self._radio.counters(device), self._radio.row.weights.get(device)
        if weight is None:  # the receiver of a one-way link has only answered
            return
        self._end_air_s = max(self._end_air_s, frame.header.air_s)
        if frame.is_void:
            return
        counters.attempts += 1
        if frame.header.correction_epoch != self._peers.epoch.number:  # biases must sum to zero
            self._peers.inbox.dropped[device, FrameStatus.RESTARTING] += 1
            return
        xj = decode_packets(frame.payload, self._layout, like=self._own)
        if is_finite(xj):
            self._arrived.of(device).add_whole_(xj, weight)
        else:
            usable = finite(xj, self._layout)
            counters.packets_not_finite += int(np.count_nonzero(~usable))
            if not usable.any():
                return
            self._arrived.of(device).add_(xj, weight, usable)
        self._radio.sources.add_gossip(device)
