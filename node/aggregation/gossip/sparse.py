"""The exchanges of SparseLoCo. They keep updates compressed, since a decoded one is 120 times as large."""

from collections.abc import Sequence

import numpy as np
import torch

from node.aggregation.exchange_loop import ExchangeLoop
from node.aggregation.gossip.bucketed import BucketExchange
from node.aggregation.gossip.digital import DigitalExchange
from node.aggregation.gossip.gossip import Encoded
from node.aggregation.methods.sparse_loco import SparseLoCo, Update
from node.aggregation.mixing import WeightedSum, mixing_step
from node.peers.neighbours import Stamp
from node.radio.buckets import WINDOW
from node.radio.link_layer import Inbound, LinkLayer, Outbound, Reader
from node.transport.payloads import SendBuffer
from protocol.arrays import Bytes
from protocol.experiment.experiment import Experiment
from protocol.link.coding_cost import coding_cycles
from protocol.wire.codecs.codec import Chunk, Layout
from protocol.wire.device_stats import DeviceStats
from protocol.wire.frame import Kind


class SparseExchange(DigitalExchange):
    """Exchanges whole frames over the link layer."""

    def __init__(
        self,
        link_layer: LinkLayer,
        layout: Layout,
        arrived: WeightedSum,
        method: SparseLoCo,
        experiment: Experiment,
    ) -> None:
        grid, adaptive = link_layer.radio.grid, experiment.training.is_adaptive
        super().__init__(link_layer, grid, layout, arrived, experiment.aggregation, adaptive=adaptive)
        self._method, self._experiment = method, experiment
        self._whole = Chunk(slice(0, layout.num_values), layout)
        self._updates: dict[int, Update] = {}

    def end(self) -> float:
        """Apply the updates; return the simulated end of the exchange [s]."""
        updates, self._updates = self._updates, {}
        step_size = mixing_step(self._aggregation, self._peers.inbox.round)
        self._method.apply_(self._own, self._whole, updates, step_size)
        return super().end()

    def _coding_cycles(self) -> float:
        return coding_cycles(self._experiment, self._layout, len(self._radio.row.shares))

    def _write(self, x: torch.Tensor, round_: int, gossip_step: int, payload: Bytes) -> None:
        self._radio.charge_coding(self._coding_cycles())
        self._updates = {self._peers.device: self._method.write(x, self._whole, payload)}

    @property
    def _reader(self) -> Reader:
        return lambda _, __, intact: (torch.empty(0), intact)

    def _shares_epoch(self, device: int) -> bool:
        """Return True: no terms must sum to zero, and a discarded update would separate the models."""
        return True

    def _close(self, inbound: Inbound, outbound: Outbound | None) -> None:
        inbound.pieces.clear()
        super()._close(inbound, outbound)
        if (arrived := self.mixed.get(inbound.device)) is not None:
            # The channel only marks packets as lost, so the first attempt has the bytes of all later ones.
            payload = inbound.whole[inbound.frame_format.side_bytes :]
            self._updates[inbound.device] = Update(payload, arrived, self._radio.counters(inbound.device))


class SparseBuckets(BucketExchange):
    """Exchanges buckets over the ideal radio, so that compression and transmission overlap."""

    def __init__(
        self,
        link_layer: LinkLayer,
        loop: ExchangeLoop,
        buckets: Sequence[Chunk],
        x: torch.Tensor,
        method: SparseLoCo,
        experiment: Experiment,
    ) -> None:
        super().__init__(link_layer, loop, buckets, None, x, experiment.aggregation)
        self._method = method
        self._cycles = sum(coding_cycles(experiment, one.layout, experiment.devices - 1) for one in buckets)
        self._own: dict[int, Update] = {}
        """The buckets that were sent and not yet applied, by number."""

    def encode(self, x: torch.Tensor, round_: int, gossip_step: int, stats: DeviceStats) -> Encoded:
        """Charge the compression, which takes place during the exchange."""
        self._radio.charge_coding(self._cycles)
        return super().encode(x, round_, gossip_step, stats)

    def _send(self, number: int) -> None:
        radio, bucket = self._radio, self._buckets[number]
        outgoing = SendBuffer(np.empty(bucket.layout.payload_bytes, dtype=np.uint8))
        outgoing.is_bucket = True
        self._own[number] = self._method.write(self._x, bucket, outgoing.payload)
        stamp = Stamp(radio.air_s, self._part, 0, self._modulation, bucket=number)
        readers = (one for one in radio.row.shares if number < WINDOW or not self._peers.inbox.has_ended(one))
        for device in self._peers.send(readers, Kind.PARAMETERS, outgoing, stamp):
            radio.counters(device).packets_sent += bucket.layout.num_packets

    def _mix_next(self) -> None:
        bucket, own = self._buckets[self._next], self._own.pop(self._next)
        updates = {self._peers.device: own}
        for device in self._radio.row.partners:
            frame = self._peers.inbox.take(device, Kind.PARAMETERS, part=self._part, bucket=self._next)
            if frame is None or frame.is_void:
                self._packets_lost[device] += bucket.layout.num_packets
                continue
            # Updates count in any correction epoch.
            self._headers[device] = frame.header._replace(correction_epoch=self._peers.epoch.number)
            updates[device] = Update(frame.payload, own.arrived, self._radio.counters(device))
            self._radio.sources.add_gossip(device)
        self._method.apply_(self._x, bucket, updates, self._step_size)
        self._unmixed.popleft()
        self._next += 1
