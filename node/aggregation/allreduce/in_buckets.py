"""Trees and rings over the ideal radio, bucket by bucket and in place, with the bits of tree.py and ring.py.

Only the complete mean of a bucket changes x, as soon as it is known. If the exchange breaks, these buckets
stay, and the others still have the device's own values. The gossip that follows mixes all of them; that
leaves a bucket as it is where the neighbours have the same mean.
"""
# See docs/decisions/0022-a-schedule-is-for-an-epoch.md

from collections import Counter
from collections.abc import Generator, Iterator, Sequence
from functools import cache, partial
from typing import NamedTuple

import torch

from node.aggregation.aggregator import Outcome
from node.aggregation.mixing import mixing_step
from node.aggregation.programs import Program, ProgramRunner, Wait
from node.host.stopwatch import Stopwatch
from node.peers.frame_filter import SCHEDULED, Frame, PartFormat
from node.peers.neighbours import Stamp
from node.radio.buckets import WINDOW, BucketFrames, unpack_values
from node.radio.link_layer import LinkLayer
from node.radio.packets import finite, is_finite, rounding_stream
from node.transport.payloads import SendBuffer
from protocol.experiment.experiment import Experiment
from protocol.link.buckets import MAX_DIVISOR
from protocol.link.channel import tree_chunks
from protocol.wire.codecs.codec import Chunk, Layout
from protocol.wire.device_stats import DeviceStats
from protocol.wire.frame import Kind
from protocol.wire.messages.from_coordinator import RingPosition, TreePosition
from protocol.wire.messages.from_device import Averaged
from protocol.wire.sources import EXCHANGE

ONE_CHUNK_BYTES = 2**20
"""Up to this size, further frames cost a tree more than their overlap saves."""


class _Bucket(NamedTuple):
    number: int
    values: slice
    layout: Layout
    num_packets: int
    num_chunks: int
    """Chunks that begin in it; reports count these and their packets, however the host sends them."""


class _Hop(NamedTuple):
    """The senders or the receivers of a part; steps: those of a sender in the `SourceLog`."""

    devices: Sequence[int]
    part: int
    steps: Sequence[int] = ()


class BucketAllreduce(ProgramRunner):
    """One device's part in exact averaging, with the interface of `Allreduce`."""

    max_energy_j = 0.0

    def __init__(
        self,
        link_layer: LinkLayer,
        place: TreePosition | RingPosition,
        layout: Layout,
        experiment: Experiment,
    ) -> None:
        super().__init__(link_layer, has_small_frames=False)
        self._peers, self._radio, self._place = link_layer.peers, link_layer.radio, place
        self._aggregation, self._frames = experiment.aggregation, BucketFrames(link_layer.peers)
        self._first_part, size = experiment.aggregation.gossip_steps, experiment.transport.bucket_bytes
        if isinstance(place, TreePosition):
            chunks = tree_chunks(experiment, layout)
            share = size // min(max(place.max_children, 1), MAX_DIVISOR)
            self._chunks = [_cut(chunk, share) for chunk in chunks]
            if layout.kind == "float32" and layout.payload_bytes <= min(size, ONE_CHUNK_BYTES):
                num_packets = sum(chunk.layout.num_packets for chunk in chunks)
                self._chunks = [[_Bucket(0, slice(None), layout, num_packets, len(chunks))]]
            received = [buckets for buckets in self._chunks for _ in ("up", "down")]
        else:  # a bucket of each chunk may wait in front of the slowest device
            n = place.members
            self._chunks = [_cut(chunk, size // min(n, MAX_DIVISOR)) for chunk in layout.cut(n)]
            received = [self._chunks[(place.position - 1 - step) % n] for step in range(2 * n - 2)]
        self._modulations = self._radio.grid.access.modulations
        sizes = (tuple(one.layout.payload_bytes for one in buckets) for buckets in received)
        self.part_formats = {
            part: PartFormat({Kind.PARAMETERS: 0}, layout, self._modulations, bucket_bytes)
            for part, bucket_bytes in enumerate(sizes, self._first_part)
        }
        self._num_packets = sum(one.num_packets for buckets in self._chunks for one in buckets)
        self._layout, self._sum = layout, torch.empty(0)

    def begin(self, x: torch.Tensor, round_: int, stats: DeviceStats, *, contributes: bool) -> None:
        """Start to move x, shape (num_values,), to the mean."""
        self._x, self._contributes, self.broken = x, contributes, False
        self._step, self._num_applied = mixing_step(self._aggregation, round_), 0
        self._packets_by_count: Counter[int] = Counter()
        seed, me, place = self._radio.seed, self._peers.device, self._place
        self._rounding = cache(partial(rounding_stream, self._layout, seed, round_, device=me))
        self.link_layer.begin(round_, SCHEDULED, self._radio.grid, acknowledged=False)
        # The way down runs first, since it opens the window of the way up.
        self._start(
            [self._ring(place)] if isinstance(place, RingPosition) else [self._down(place), self._up(place)]
        )

    def advance(self, watch: Stopwatch) -> bool:
        """Run the programs as far as frames allow; True once all have ended or the exchange is broken."""
        self.broken |= self._peers.inbox.is_schedule_abandoned()
        self._resume()
        watch.lap("mix")
        return self.broken or not self._waits

    def settle_(self, x: torch.Tensor, step: float) -> Outcome:
        """Return the result; x has already moved."""
        self._waits, counts, total = [], self._packets_by_count, self._packets_by_count.total()
        averaged = Averaged(
            kind="tree" if isinstance(self._place, TreePosition) else "ring",
            broken=self.broken,
            blocks=self._num_packets,
            blocks_kept=self._num_packets - total,
            contributors_min=min(counts) if total == self._num_packets else 0,
            contributors_mean=sum(count * number for count, number in counts.items()) / max(total, 1),
        )
        return Outcome(averaged=averaged)

    def _upwards(self) -> Iterator[tuple[int, _Bucket]]:
        """Yield the buckets of a tree with the part of their way up; that of the way down is the next."""
        return ((self._first_part + 2 * k, one) for k, buckets in enumerate(self._chunks) for one in buckets)

    def _up(self, place: TreePosition) -> Program:
        for index, (part, bucket) in enumerate(self._upwards()):
            if index:
                yield partial(self._is_too_early, index)
            to = _Hop(place.children, part + 1) if place.parent is None else _Hop([place.parent], part)
            below = _Hop(place.children, part, [place.height])
            yield from self._reduce(bucket, below, to, completes=place.parent is None)

    def _is_too_early(self, index: int) -> bool:
        return index >= self._num_applied + 2 * WINDOW  # a window for each direction

    def _down(self, place: TreePosition) -> Program:
        if place.parent is not None:
            for part, bucket in self._upwards():
                above = _Hop([place.parent], part + 1, [2 * place.members - 1 - place.height])
                yield from self._relay(bucket, above, _Hop(place.children, part + 1))

    def _ring(self, place: RingPosition) -> Program:
        n, me = place.members, place.position
        for number in range(max(map(len, self._chunks))):
            for step in range(2 * n - 1):
                source = _Hop([place.previous] * (step > 0), self._first_part + step - 1, (me, n + me))
                to = _Hop([place.next] * (step < 2 * n - 2), self._first_part + step)
                for bucket in self._chunks[(me - step) % n][number : number + 1]:
                    if step < n:
                        yield from self._reduce(bucket, source, to, completes=step == n - 1)
                    else:
                        yield from self._relay(bucket, source, to)

    def _reduce(self, bucket: _Bucket, source: _Hop, to: _Hop, *, completes: bool) -> Program:
        """Join this device's values and the senders' means, in their order, and pass the result on."""
        own, received = self._x[bucket.values], (yield from self._receive(bucket, source))
        mean, total, layout = own, int(self._contributes), bucket.layout
        for _, values, count in received:
            if 0 < count <= self._place.members - total:
                out = own if completes and self._step == 1 else self._room_like(own)
                mean = (
                    torch.add(mean, values, alpha=count, out=out)
                    if total
                    else torch.mul(values, count, out=out)
                )
                total += count
        if total != 1:
            mean = mean.div_(float(total)) if total else self._room_like(own).zero_()
        # These values of x change only when their mean comes back, which shows that they have been sent.
        outgoing = self._frames.in_place(own, layout) if mean is own and self._step == 1 else None
        if outgoing is None:
            outgoing, out_of_range = self._frames.pack(mean, layout, self._rounding(part=to.part))
            self._radio.values_out_of_range += out_of_range
        self._send(bucket, outgoing, total, to)
        if completes:
            if layout.kind != "float32":  # all devices must end with the same values
                mean = unpack_values(outgoing, layout, like=own)
            self._apply_(bucket, own, mean, total)

    def _relay(self, bucket: _Bucket, source: _Hop, to: _Hop) -> Program:
        """Take a complete mean, and pass it on unchanged."""
        [(frame, mean, count)] = yield from self._receive(bucket, source)
        if to.devices:
            self._send(bucket, self._frames.forward(frame), count, to)
        self._apply_(bucket, self._x[bucket.values], mean, count)

    def _receive(
        self, bucket: _Bucket, source: _Hop
    ) -> Generator[Wait, None, list[tuple[Frame, torch.Tensor, int]]]:
        """Return each sender's frame, mean and number of devices; a missing one breaks the exchange."""
        inbox, key, received = self._peers.inbox, {"part": source.part, "bucket": bucket.number}, []
        for device, counters in [(device, self._radio.counters(device)) for device in source.devices]:
            yield partial(inbox.await_bucket, device, **key)
            while (frame := inbox.take(device, Kind.PARAMETERS, **key)) is None or frame.is_void:
                self.broken = True
                yield lambda: True
            counters.attempts += bucket.num_chunks
            self.link_layer.end_air_s = max(self.link_layer.end_air_s, frame.header.air_s)
            mean = unpack_values(frame, bucket.layout, like=self._x)
            count = frame.header.num_devices
            if not (is_finite(mean) or finite(mean, bucket.layout).all()):
                counters.packets_not_finite, count = counters.packets_not_finite + bucket.num_packets, 0
            for step in source.steps if count else ():
                self._radio.sources.add(device, EXCHANGE + step)
            received.append((frame, mean, count if count <= self._place.members else 0))
        return received

    def _send(self, bucket: _Bucket, outgoing: SendBuffer, count: int, to: _Hop) -> None:
        stamp = Stamp(self.end(), to.part, 0, self._modulations[0], bucket=bucket.number, num_devices=count)
        if isinstance(self._place, RingPosition):  # a stall reaches the sender only by way of all others
            outgoing.max_in_flight = self._place.members + 1
        reached = self._peers.send(to.devices, Kind.PARAMETERS, outgoing, stamp)
        for device in to.devices:
            if device in reached:
                self._radio.counters(device).packets_sent += bucket.num_packets
            elif not self._peers.inbox.is_dead(device):  # its queue is full, so it would wait in vain
                self.broken = True

    def _apply_(self, bucket: _Bucket, own: torch.Tensor, mean: torch.Tensor, count: int) -> None:
        self._num_applied += 1
        if count:
            self._packets_by_count[count] += bucket.num_packets
            if self._step != 1:
                own.lerp_(mean, self._step)
            elif mean is not own:
                own.copy_(mean)

    def _room_like(self, values: torch.Tensor) -> torch.Tensor:
        if len(self._sum) < len(values):
            self._sum = torch.empty_like(values)
        return self._sum[: len(values)]


def _cut(chunk: Chunk, bucket_bytes: int) -> list[_Bucket]:
    first = chunk.values.start
    return [
        _Bucket(
            k,
            slice(first + one.values.start, first + one.values.stop),
            one.layout,
            one.layout.num_packets,
            int(k == 0),
        )
        for k, one in enumerate(chunk.layout.buckets(bucket_bytes))
    ]
