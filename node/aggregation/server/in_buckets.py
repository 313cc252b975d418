"""The phases of a server's round over the ideal radio, bucket by bucket, with the bits of phases.py.

A receiver answers each bucket with a credit for the one that is a window ahead. A missing bucket counts as
lost packets, and a device that has fallen silent is left out for the rest of the phase.
"""
# See docs/decisions/0060-the-server-lies-with-device-0.md

from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from functools import cached_property, partial
from itertools import accumulate
from typing import TypeAlias

import torch

from node.aggregation.programs import Program
from node.aggregation.server.phases import Broadcast, Gather, Overwrite, Round, RoundPhase, Upload
from node.peers.frame_filter import Frame, PartFormat
from node.peers.neighbours import Stamp
from node.radio.buckets import WINDOW, BucketFrames, unpack_values
from node.radio.packets import finite, is_finite, rounding_stream, spans
from protocol.wire.codecs.codec import Chunk
from protocol.wire.frame import Kind

CREDIT = 2
"""Credits are void frames, whose part is this much above that of their vector."""
MIN_UPLINK_BYTES = 2**16

Use: TypeAlias = Callable[[int, torch.Tensor, Chunk, int], object]
"""Takes the arguments of `Combiner.add_bucket_`."""


class _InBuckets(RoundPhase):
    _is_uplink = False

    @cached_property
    def _buckets(self) -> Sequence[Chunk]:
        """All clients send at once, so they share the size of a bucket."""
        size = self._route.bucket_bytes
        share = max(size // max(self._route.num_uplinks, 1), MIN_UPLINK_BYTES)
        return self.layout.buckets(min(size, share) if self._is_uplink else size)

    @cached_property
    def _frames(self) -> BucketFrames:
        return BucketFrames(self._peers)

    @property
    def part_formats(self) -> dict[int, PartFormat]:
        """The format of the buckets or the credits that it receives."""
        sizes = tuple(0 if self.sends else bucket.layout.payload_bytes for bucket in self._buckets)
        formats = PartFormat({Kind.PARAMETERS: 0}, self.layout, self._radio.grid.access.modulations, sizes)
        return {self.part + CREDIT * self.sends: formats}

    def _awaits(self, devices: Iterable[int], part: int, bucket: int) -> bool:
        """Say whether a bucket may still come; all devices are awaited, so that they share one deadline."""
        return sum(self._links.await_bucket(device, part, bucket) for device in devices) > 0

    def _stream(
        self, round_: Round, vector: torch.Tensor, devices: list[int], goes_on: Callable[[], bool]
    ) -> Program:
        """Send a vector as fast as the slowest receiver takes it, and for as long as `goes_on` holds."""
        peers, radio, air_s = self._peers, self._radio, round_.ready_air_s
        rounding = rounding_stream(
            self.layout, radio.seed, round_.number, part=self.part, device=peers.device
        )
        for k, bucket in enumerate(self._buckets):
            stamp = Stamp(air_s, self.part, 0, radio.grid.access.modulations[0], bucket=k)
            if k >= WINDOW:
                yield partial(lambda *key: goes_on() and self._awaits(*key), devices, self.part + CREDIT, k)
                for device in devices:  # this renews the deadline
                    peers.inbox.take(device, Kind.PARAMETERS, part=self.part + CREDIT, bucket=k)
                gone = [device for device in devices if peers.inbox.is_gone(device) or not goes_on()]
                peers.send_void(gone, Kind.PARAMETERS, stamp)  # they must not wait for the rest
                if not (devices := [device for device in devices if device not in gone]):
                    return
            outgoing, out_of_range = self._frames.pack(vector[bucket.values], bucket.layout, rounding)
            radio.values_out_of_range += out_of_range
            for device in peers.send(devices, Kind.PARAMETERS, outgoing, stamp):
                radio.counters(device).packets_sent += bucket.layout.num_packets

    def _collect(self, round_: Round, like: torch.Tensor, use: Use, note: Callable[[int], None]) -> Program:
        """Use each bucket of all senders, in their order; note: records a sender whose values are used."""
        inbox, link_layer, buckets = self._peers.inbox, self._links.link_layer, self._buckets
        num_arrived = dict.fromkeys(self.senders(round_.number), 0)
        devices, starts = (
            list(num_arrived),
            accumulate((one.layout.num_packets for one in buckets), initial=0),
        )
        for k, (bucket, first_packet) in enumerate(zip(buckets, starts, strict=False)):
            self._awaits(devices, self.part, k)
            for device in tuple(devices):
                yield partial(self._links.await_bucket, device, self.part, k)
                frame, counters = (
                    inbox.take(device, Kind.PARAMETERS, part=self.part, bucket=k),
                    self._radio.counters(device),
                )
                if frame is not None:
                    link_layer.end_air_s = max(link_layer.end_air_s, frame.header.air_s)
                if inbox.is_gone(device) if frame is None else frame.is_void:
                    devices.remove(device)
                    if frame is not None and not k:  # it has nothing to send
                        del num_arrived[device]
                    continue
                if frame is not None:
                    counters.attempts += not num_arrived[device]
                    num_arrived[device] += bucket.layout.num_packets
                    round_.ready_air_s = max(round_.ready_air_s, frame.header.air_s)
                    if self._use_finite(frame, bucket, first_packet, like, use):
                        note(device)
                    del frame  # its sender may use the buffer again
                if k + WINDOW < len(buckets):
                    self._peers.send_void(
                        [device], Kind.PARAMETERS, Stamp(0.0, self.part + CREDIT, bucket=k + WINDOW)
                    )
        for device, number in num_arrived.items():
            if number:
                self._radio.counters(device).packets_lost += self.layout.num_packets - number
            else:
                link_layer.record_missing(device)

    def _use_finite(
        self, frame: Frame, bucket: Chunk, first_packet: int, like: torch.Tensor, use: Use
    ) -> bool:
        """Use the packets of a bucket that have only finite values; return whether there are any."""
        device, layout, first = frame.header.sender, bucket.layout, bucket.values.start
        if is_finite(values := unpack_values(frame, layout, like=like)):
            use(device, values, bucket, first_packet)
            return True
        runs = spans(usable := finite(values, layout), layout)
        self._radio.counters(device).packets_not_finite += int((~usable).sum())
        for run in runs:
            shorter = replace(layout, num_values=run.stop - run.start)
            part = Chunk(slice(first + run.start, first + run.stop), shorter)
            use(device, values[run], part, first_packet + run.start // layout.values_per_packet)
        return bool(runs)


class BucketUpload(_InBuckets, Upload):
    """A client sends a vector, unless the server has moved on to its answer."""

    _is_uplink = True

    def _upload(self, round_: Round, vector: torch.Tensor, server: int, turn: object) -> Program:
        return self._stream(round_, vector, [server], partial(self._links.await_bucket, server, self.part, 0))


class BucketGather(_InBuckets, Gather):
    """A server receives the same bucket from all clients at a time."""

    _is_uplink = True

    def begin(self, round_: Round) -> Program:
        """Combine the buckets, and then apply the result at once."""
        method = self._method
        method.begin(round_)
        like = method.fallback(self._peers.device)
        yield from self._collect(round_, like, method.add_bucket_, self._radio.sources.add_uplink)
        method.step_(round_.number)


class BucketBroadcast(_InBuckets, Broadcast):
    """A server sends each bucket to all clients from one buffer."""

    def _broadcast(self, round_: Round, turns: Iterable[int]) -> Program:
        return self._stream(round_, self._vector, list(turns), lambda: True)


class BucketOverwrite(_InBuckets, Overwrite):
    """A client keeps its older values for the buckets that it misses."""

    def begin(self, round_: Round) -> Program:
        """Copy each bucket into the vector."""
        vector, note = self._vector, self._radio.sources.add_downlink
        return self._collect(round_, vector, lambda _, values, to, __: vector[to.values].copy_(values), note)


def phase_types(bucket_bytes: int) -> tuple[type[Upload], type[Gather], type[Broadcast], type[Overwrite]]:
    """Return the phases for buckets of a size, or for whole frames if it is 0."""
    if bucket_bytes:
        return BucketUpload, BucketGather, BucketBroadcast, BucketOverwrite
    return Upload, Gather, Broadcast, Overwrite
