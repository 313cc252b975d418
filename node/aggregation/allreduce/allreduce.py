"""Exact averaging over all devices, along the hops that a tree or a ring prescribes.

The mean is exact only if every packet arrives. A packet lost on the way in removes devices from the mean. A
packet lost on the way back leaves the devices behind it with their own values. If a device that is waited for
is gone, the exchange is broken.
"""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import chain
from math import inf
from typing import Literal

import torch

from node.aggregation.aggregator import Outcome
from node.aggregation.allreduce.mean import Contribution, Mean
from node.aggregation.programs import Program, ProgramRunner
from node.host.stopwatch import Stopwatch
from node.peers.frame_filter import SCHEDULED, PartFormat
from node.radio.buckets import Bucket, Inbound, Outbound
from node.radio.link import Link
from node.radio.round_links import SlotTiming
from protocol.wire.codecs.codec import Layout
from protocol.wire.device_stats import DeviceStats
from protocol.wire.frame import Kind
from protocol.wire.messages.from_device import Averaged
from protocol.wire.sources import EXCHANGE


@dataclass(frozen=True, kw_only=True)
class Hop:
    """One step of a device: it receives a mean from some neighbours, and passes it on to others."""

    mean: Mean
    reduces: bool
    """Whether the device adds its own values. Otherwise it passes the mean on unchanged."""
    is_complete: bool
    """Whether the mean covers all devices after this hop."""
    incoming: Bucket
    senders: Mapping[int, int]
    """Each sender with the turn in its slot of the radio."""
    outgoing: Bucket
    receivers: Mapping[int, int]
    """Each receiver with the turn in this device's slot."""
    source_steps: Sequence[int]
    """The steps of the exchange under which the `SourceLog` records the senders."""
    deadline_s: float = inf
    """The simulated time from the start of the exchange after which the senders no longer count."""
    num_earlier: int = 0
    """The means that were sent before this one. All but a window of them must be complete first."""


@dataclass(frozen=True)
class Route:
    """The part of one device in a tree or a ring."""

    kind: Literal["tree", "ring"]
    programs: Sequence[Sequence[Hop]]
    """Sequences of hops, which run side by side."""
    grid: SlotTiming
    num_links: int
    """How often the device decodes each chunk."""
    max_radio_j: float
    """The most energy that its transmissions and receptions can cost in one exchange."""


def largest_frame(chunks: Iterable[Sequence[Mean]]) -> Layout:
    """Return the layout of the largest chunk, which sets the length of a turn."""
    return max((means[0].bucket.frame for means in chunks), key=lambda frame: frame.payload_bytes)


class Allreduce(ProgramRunner):
    """Follows the route of one device in each round, for as long as its schedule lasts."""

    def __init__(self, link: Link, means: Sequence[Mean], route: Route) -> None:
        super().__init__(link, has_small_frames=route.kind == "tree")
        self._radio = link.radio
        self._inbox = link.peers.inbox
        self._means = means
        self._route = route
        self._codecs = {mean.codec for mean in means}
        self._cycles = sum(mean.codec.cycles(mean.bucket.layout, route.num_links) for mean in means)
        self._num_complete = 0

    @property
    def max_energy_j(self) -> float:
        """The most energy that one exchange can cost this device, without idling."""
        if not self._cycles:
            return self._route.max_radio_j
        return self._route.max_radio_j + self._radio.hardware.compute_j(self._cycles)

    @property
    def part_formats(self) -> dict[int, PartFormat]:
        """The formats of the frames that this device receives, and of the ACKs for those that it sends."""
        received: dict[int, list[Bucket]] = {}
        sent: dict[int, list[Bucket]] = {}
        for hop in chain(*self._route.programs):
            if hop.senders:
                received.setdefault(hop.incoming.part, []).append(hop.incoming)
            if hop.receivers:
                sent.setdefault(hop.outgoing.part, []).append(hop.outgoing)
        formats = {}
        modulations = self._route.grid.access.modulations
        for part, buckets in (sent | received).items():
            num_acknowledged = sent.get(part, buckets)[0].num_packets
            sizes = {Kind.PARAMETERS: buckets[0].num_bytes, Kind.ACK: (num_acknowledged + 7) // 8}
            formats[part] = PartFormat(sizes, buckets[0].frame, modulations, self.link.bucket_bytes(buckets))
        return formats

    def begin(self, contribution: Contribution, round_: int) -> None:
        """Start the exchange of a round, and send what can be sent at once."""
        self.broken = False
        self._num_complete = 0
        for codec in self._codecs:
            codec.begin(round_)
        if self._cycles:
            self._radio.meter.charge_coding(self._cycles)
        self.link.begin(round_, SCHEDULED, self._route.grid, acknowledged=self.acknowledged)
        for mean in self._means:
            mean.begin_(contribution)
        self._start([self._run(self._listen(hops, contribution.x)) for hops in self._route.programs])

    def advance(self, watch: Stopwatch) -> bool:
        """Take all hops whose frames have arrived, and return whether the exchange has ended or is broken."""
        self.link.process_frames(watch)
        if self._inbox.is_schedule_abandoned() or self._radio.meter.is_out_of_time:
            self.broken = True
        self._resume()
        watch.lap("mix" if self.link.streams else "decode")
        return self.broken or not self._waits

    def settle_(self) -> Outcome:
        """Move the model to the mean wherever there is one, and return how many devices are in it."""
        self._waits = []
        histogram = Counter[int]()
        stats = DeviceStats()
        for mean in self._means:
            mean.settle_(histogram, is_broken=self.broken)
            if mean.stats.devices and not stats.devices:
                stats = mean.stats
        num_blocks = histogram.total()
        num_kept = histogram[0]
        num_terms = sum(num_devices * number for num_devices, number in histogram.items())
        averaged = Averaged(
            kind=self._route.kind,
            broken=self.broken,
            blocks=num_blocks,
            blocks_kept=num_kept,
            contributors_min=min(histogram),
            contributors_mean=num_terms / max(num_blocks - num_kept, 1),
        )
        return Outcome(stats, averaged)

    def _listen(self, hops: Sequence[Hop], x: torch.Tensor) -> list[tuple[Hop, list[Inbound]]]:
        """Listen for the senders of all hops, since the radio answers frames in the order of arrival."""
        awaited = []
        for hop in hops:
            inbounds = []
            for device, turn in hop.senders.items():
                inbound = self.link.listen(
                    hop.incoming,
                    device,
                    hop.mean.codec,
                    x[hop.incoming.values],
                    turn=turn,
                    deadline_air_s=self._radio.meter.air_s + hop.deadline_s,
                )
                inbounds.append(inbound)
            awaited.append((hop, inbounds))
        return awaited

    def _run(self, hops: Iterable[tuple[Hop, list[Inbound]]]) -> Program:
        """Take the hops in their order: wait for the senders, pass the mean on, and wait for any ACKs."""
        for hop, inbounds in hops:
            if hop.num_earlier and self._is_window_full(hop):
                yield partial(self._is_window_full, hop)
            for inbound in inbounds:
                yield inbound
                if hop.mean.has_devices(inbound):
                    for step in hop.source_steps:
                        self._radio.sources.add(inbound.device, EXCHANGE + step)
            outbound = self._pass_on(hop, inbounds)
            if hop.is_complete:
                hop.mean.complete_()
                self._num_complete += 1
            for inbound in inbounds:
                inbound.release()
            if outbound and self.acknowledged:
                yield outbound

    def _pass_on(self, hop: Hop, inbounds: list[Inbound]) -> Outbound | None:
        """Update the mean of a hop from what has arrived, and send it to the receivers, if there are any."""
        mean = hop.mean
        buffer = None
        if hop.reduces:
            buffer = mean.reduce_(inbounds, hop.outgoing, is_complete=hop.is_complete)
            ready_air_s = max([self._radio.meter.air_s] + [inbound.end_air_s for inbound in inbounds])
        else:
            mean.take_(inbounds[0])
            ready_air_s = inbounds[0].end_air_s
        if not hop.receivers:
            return None
        if buffer is None:
            buffer = mean.forward(inbounds[0], hop.outgoing)
        outbound = self.link.send(
            hop.outgoing, buffer, hop.receivers, ready_air_s=ready_air_s, num_devices=mean.num_devices
        )
        self._note_missed(hop.receivers.keys() - outbound.reached)
        return outbound

    def _is_window_full(self, hop: Hop) -> bool:
        return hop.num_earlier >= self._num_complete + 2 * self.link.window  # one for each direction

    def _note_missed(self, receivers: Iterable[int]) -> None:
        """Break off if the queue of a living receiver was full, since it would wait in vain."""
        for device in receivers:
            if not self._inbox.is_dead(device):
                self.broken = True
