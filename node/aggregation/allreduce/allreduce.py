"""Exact averaging over all devices: the code that trees and rings have in common.

Each device runs programs side by side (`_programs`); a program lists in order what the device waits for and
sends. The mean is exact only if every packet arrives. A packet lost on the way in removes devices from the
mean. A packet lost on the way back leaves the devices behind it with their own values. If a device that is
waited for is gone, the exchange is broken, and nothing received in it is used.
"""

from abc import ABC, abstractmethod
from collections.abc import Iterable, Mapping, Sequence
from math import inf
from typing import Literal

import numpy as np
import torch

from node.aggregation.aggregator import Outcome
from node.aggregation.allreduce.partial_mean import PartialFrames, PartialMean
from node.aggregation.programs import Program, ProgramRunner
from node.host.stopwatch import Stopwatch
from node.peers.frame_filter import SCHEDULED, PartFormat
from node.radio.link_layer import Inbound, LinkLayer
from node.radio.packets import rounding_stream
from node.transport.payloads import SendBuffer
from protocol.experiment.sections.aggregation import Aggregation
from protocol.experiment.sections.radio import Modulation
from protocol.link.access.medium_access import Turns
from protocol.wire.device_stats import DeviceStats
from protocol.wire.frame import Kind
from protocol.wire.messages.from_device import Averaged
from protocol.wire.sources import EXCHANGE


class Allreduce(ProgramRunner, ABC):
    """One device's part in exact averaging, for as long as its schedule lasts."""

    def __init__(
        self,
        link_layer: LinkLayer,
        partials: Sequence[PartialMean],
        aggregation: Aggregation,
        *,
        links: Iterable[int],
        turns: Turns,
        slowest: Modulation,
    ) -> None:
        super().__init__(link_layer, has_small_frames=self.kind == "tree")
        self._radio = link_layer.radio
        self._peers = link_layer.peers
        self._inbox = link_layer.peers.inbox
        self._device = link_layer.peers.device
        self._broadcast = link_layer.radio.config.cast == "broadcast"
        self._partials = partials
        self._frames = PartialFrames(link_layer.peers.buffer_pool)
        largest = max((partial.chunk.layout for partial in partials), key=lambda one: one.payload_bytes)
        self._grid = self._radio.scheduled_grid(largest, links, turns, slowest)
        self._first_part = aggregation.gossip_steps
        self._deadline_s = aggregation.round_deadline_air_s
        """Simulated time allowed for each hop of a partial mean [s]. The complete mean has no deadline."""
        self._x = torch.empty(0)
        self._round = 0
        self._stats = DeviceStats()
        self._contributes = True

    @property
    @abstractmethod
    def kind(self) -> Literal["tree", "ring"]:
        """Topology along which the devices average."""

    @property
    @abstractmethod
    def max_energy_j(self) -> float:
        """Maximum energy that one exchange can cost this device, idling excluded [J]."""

    @property
    @abstractmethod
    def part_formats(self) -> dict[int, PartFormat]:
        """Formats of the frames that this device receives, by part number."""

    @abstractmethod
    def _programs(self) -> Iterable[Program]:
        """Return this device's programs for a round; they run side by side."""

    def begin(self, x: torch.Tensor, round_: int, stats: DeviceStats, *, contributes: bool) -> None:
        """Start a round with the parameters x, shape (num_values,), and send what can be sent at once."""
        self._x, self._round, self.broken = x, round_, False
        self._stats, self._contributes = stats, contributes
        self.link_layer.begin(round_, SCHEDULED, self._grid, acknowledged=self.acknowledged)
        for partial in self._partials:
            partial.clear_()
        with self._sharing_messages():
            self._start(self._programs())

    def advance(self, watch: Stopwatch) -> bool:
        """Run the programs as far as frames allow; True once all have ended or the exchange is broken."""
        self.link_layer.process_frames(watch)
        if self._inbox.is_schedule_abandoned() or self._radio.is_out_of_time:
            self.broken = True
        with self._sharing_messages():
            self._resume()
            watch.lap("decode")
        watch.lap("send")
        return self.broken or not self._waits

    def settle_(self, x: torch.Tensor, step: float) -> Outcome:
        """Move x, shape (num_values,), to the mean wherever there is one: x += step (mean - x)."""
        counts, mean_stats = np.concatenate([partial.counts for partial in self._partials]), DeviceStats()
        if self.broken:
            counts.fill(0)
        else:
            for partial in self._partials:
                partial.settle_(x, step)
            heard = [partial.scalars for partial in self._partials if partial.scalars.devices > 0]
            mean_stats = heard[0] if heard else mean_stats
        there = counts[counts > 0]
        averaged = Averaged(
            kind=self.kind,
            broken=self.broken,
            blocks=len(counts),
            blocks_kept=len(counts) - len(there),
            contributors_min=int(counts.min()),
            contributors_mean=float(there.mean()) if len(there) else 0.0,
        )
        return Outcome(mean_stats, averaged)

    def _note_missed(self, receivers: Iterable[int]) -> None:
        """Break off if the queue of a living receiver was full: it would wait in vain."""
        for device in receivers:
            self.broken = self.broken or not self._inbox.is_dead(device)

    def _listen(
        self, partial: PartialMean, device: int, *, part: int, turn: int, deadline_s: float = inf
    ) -> Inbound:
        """Await the frame of a mean that a device sends in a turn of its slot."""
        return self.link_layer.expect_frame(
            partial.frame_format(part),
            device,
            self._x[partial.chunk.values],
            turn=turn,
            deadline_air_s=self._radio.air_s + deadline_s,
        )

    def _note_source(self, partial: PartialMean, inbound: Inbound, *steps: int) -> None:
        """Record the sender of a frame, unless it has no usable mean; steps: counted within the exchange."""
        for step in steps if partial.has_devices(inbound) else ():
            self._radio.sources.add(inbound.device, EXCHANGE + step)

    def _add_own_(self, partial: PartialMean) -> None:
        """Add this device's statistics, and its parameters if it contributes."""
        if self._contributes:
            partial.add_own_(self._x)
        partial.scalars = partial.scalars.joined(self._stats)

    def _pack(self, partial: PartialMean, *, part: int) -> SendBuffer:
        """Encode a partial mean as a frame."""
        layout, seed = partial.chunk.layout, self._radio.seed
        rounding = rounding_stream(layout, seed, self._round, part=part, device=self._device)
        outgoing, out_of_range = self._frames.pack(partial, part, rounding)
        self._radio.values_out_of_range += out_of_range
        return outgoing

    def _forward(self, partial: PartialMean, inbound: Inbound, *, part: int) -> SendBuffer:
        """Return the received frame of a mean unchanged, so that values are not rounded twice.

        Missing packets are marked with 0 devices. If packets with bit errors were accepted, the frame is
        encoded anew.
        """
        if inbound.accepted:
            return self._pack(partial, part=part)
        return self._frames.copy(inbound.whole, partial, part)

    def _send(
        self,
        outgoing: SendBuffer,
        partial: PartialMean,
        turns: Mapping[int, int],
        *,
        part: int,
        ready_air_s: float,
    ) -> Program:
        """Send a frame, each receiver in its turn; then wait for the ACKs, if there are any."""
        outbound = self.link_layer.send(partial.frame_format(part), outgoing, turns, ready_air_s=ready_air_s)
        self._note_missed(turns.keys() - outbound.reached)
        if self.acknowledged:
            yield outbound

    def _part_format(self, comes: PartialMean, goes: PartialMean) -> PartFormat:
        """Return the format of received frames, which carry `comes`, and of ACKs, which cover `goes`."""
        frame_format = comes.frame_format(0)
        frame = frame_format.side_bytes + frame_format.layout.payload_bytes
        sizes = {Kind.PARAMETERS: frame, Kind.ACK: -(-goes.chunk.layout.num_packets // 8)}
        return PartFormat(sizes, frame_format.layout, self._grid.access.modulations)
