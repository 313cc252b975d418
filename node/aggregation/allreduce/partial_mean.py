"""Partial means: what frames carry along trees and rings, and how they are combined.

A frame carries the mean of one chunk of the parameters over some devices, and for every packet the number of
devices in it. A packet that stays lost removes the devices behind it from the mean, and the counts show that.
With adaptive local steps the mean statistics of the devices come first.
"""

from collections.abc import Callable

import numpy as np
import numpy.typing as npt
import torch

from node.aggregation.mixing import WeightedSum
from node.host.processor import bring
from node.radio.link_layer import Inbound, accumulate_
from node.radio.packets import decode_packets, encode_packets, spans, spread
from node.radio.phy import FrameFormat
from node.transport.payloads import BufferPool, SendBuffer
from protocol.arrays import Bytes
from protocol.link.access.medium_access import COUNT_BITS, partial_mean_bits
from protocol.link.bit_errors import Counts
from protocol.wire.codecs.codec import Chunk
from protocol.wire.device_stats import STATS_BYTES, DeviceStats


class PartialMean:
    """The mean of one chunk over some devices, built up frame by frame; it is kept as long as its schedule.

    Its values are where the parameters x are (host or GPU).
    """

    def __init__(
        self, chunk: Chunk, x: torch.Tensor, *, members: int, adaptive: bool, has_stamps: bool = False
    ) -> None:
        """has_stamps: whether its frames have room for the stamps of a compressed tree."""
        self.chunk = chunk
        self.scalars = DeviceStats()
        self._scalar_bytes = STATS_BYTES if adaptive else 0
        self.counts: Counts = np.zeros(chunk.layout.num_packets, dtype=np.int64)
        """Number of devices in each packet, shape (num_packets,)."""
        self._members = members
        self._bits_per_packet = partial_mean_bits(has_stamps=has_stamps)
        self._sum = WeightedSum(chunk.layout, x)
        self._everything = np.ones(chunk.layout.num_packets, dtype=np.bool_)
        self._formats: dict[int, FrameFormat] = {}

    @property
    def numbers(self) -> torch.Tensor:
        """The sum; after `mean_` or `take_` the mean. Shape (num_values,)."""
        return self._sum.s

    def clear_(self) -> None:
        """Reset to a mean over no devices."""
        self._sum.clear_()
        self.counts.fill(0)
        self.scalars = DeviceStats()

    def frame_format(self, part: int) -> FrameFormat:
        """Return the format of its frame."""
        if part not in self._formats:
            layout = self.chunk.layout
            side_bits = 8 * self._scalar_bytes + self._bits_per_packet * layout.num_packets
            self._formats[part] = FrameFormat(part, layout, side_bits)
        return self._formats[part]

    def add_own_(self, x: torch.Tensor) -> None:
        """Add one device: this chunk of its parameters x, shape (num_values,)."""
        self._sum.add_(x[self.chunk.values], 1.0, self._everything)
        self.counts += 1

    def add_(self, inbound: Inbound) -> None:
        """Add the received packets of a partial mean, each weighted by its number of devices."""
        counts = self._counts_in(inbound)
        for count in sorted(set(counts.tolist()) - {0}):
            accumulate_(self._sum, inbound, float(count), counts == count)
        self.counts += counts
        self._join_scalars(inbound)

    def take_(self, inbound: Inbound) -> None:
        """Replace this mean by the received packets of another one."""
        self.clear_()
        self.counts = self._counts_in(inbound)
        self._join_scalars(inbound)
        accumulate_(self._sum, inbound, 1.0, self.counts > 0)

    def mean_(self) -> None:
        """Divide the sum by the number of devices; without any device the mean is 0."""
        s, first = self._sum.s, int(self.counts[0])
        if np.count_nonzero(self.counts != first):
            counts = np.maximum(self.counts, 1).astype(np.float32)
            s.div_(spread(bring(counts, s.device), self.chunk.layout))
        elif not first:
            s.zero_()
        elif first > 1:
            s.div_(float(first))

    def encode(self, payload: Bytes, rng: np.random.Generator | None) -> int:
        """Write the mean into a payload; return how many values are out of range of the codec."""
        return encode_packets(self.numbers, self.chunk.layout, payload, rng)

    def round_(self, frame: Bytes) -> None:
        """Replace the values by those that other devices decode from a frame."""
        layout = self.chunk.layout
        if layout.kind != "float32":
            payload = frame[self.frame_format(0).side_bytes :]
            self._sum.s.copy_(decode_packets(payload, layout, like=self._sum.s))

    def settle_(self, x: torch.Tensor, step: float) -> None:
        """Move x, shape (num_values,), to the mean wherever there is one: x += step (mean - x).

        With a step of 1 all devices end with the same bits, whatever their parameters were.
        """
        own, mean = x[self.chunk.values], self._sum.s
        if step == 1 and np.count_nonzero(self.counts) == len(self.counts):
            own.copy_(mean)
            return
        for span in spans(self.counts > 0, self.chunk.layout):
            if step == 1:
                own[span].copy_(mean[span])
            else:
                own[span].lerp_(mean[span], step)

    def has_devices(self, inbound: Inbound) -> bool:
        """Say whether a usable packet of a frame has the values of any device."""
        return bool(np.count_nonzero(self._counts_of(inbound.side)[inbound.usable]))

    def _counts_in(self, inbound: Inbound) -> Counts:
        """Return the number of devices in each received packet; an impossible number counts as 0."""
        counts = self._counts_of(inbound.side).astype(np.int64)
        counts[~inbound.usable | (counts + self.counts > self._members)] = 0
        return counts

    def _counts_of(self, side: Bytes) -> npt.NDArray[np.uint16]:
        """View the device counts in the side information of a frame."""
        start = self._scalar_bytes
        return side[start : start + COUNT_BITS // 8 * self.chunk.layout.num_packets].view("<u2")

    @staticmethod
    def _has_side(inbound: Inbound) -> bool:
        """Say whether the side information of a frame has arrived in time."""
        return not (inbound.receiving.late and inbound.receiving.attempt == 0)

    def _join_scalars(self, inbound: Inbound) -> None:
        if self._scalar_bytes and self._has_side(inbound):
            self.scalars = self.scalars.joined(DeviceStats.read(inbound.side))

    def write_side(self, frame: Bytes) -> None:
        """Write statistics and device counts to the front of a frame."""
        if self._scalar_bytes:
            self.scalars.write(frame)
        self._counts_of(frame)[:] = self.counts


class PartialFrames:
    """Buffers for the frames of partial means; each part has its own, for retransmissions."""

    def __init__(self, buffer_pool: Callable[[int], BufferPool]) -> None:
        """buffer_pool: returns a pool of buffers of a size [bytes]."""
        self._buffer_pool = buffer_pool
        self._buffers: dict[int, BufferPool] = {}

    def pack(
        self, partial: PartialMean, part: int, rng: np.random.Generator | None
    ) -> tuple[SendBuffer, int]:
        """Encode a partial mean as a frame; also return how many values are out of range of the codec."""
        frame_format = partial.frame_format(part)
        num_bytes = frame_format.side_bytes + frame_format.layout.payload_bytes
        outgoing = self._take(part, num_bytes)
        partial.write_side(outgoing.payload)
        payload = outgoing.payload[frame_format.side_bytes :]
        return outgoing, partial.encode(payload, rng)

    def copy(self, frame: Bytes, partial: PartialMean, part: int) -> SendBuffer:
        """Copy a received frame for forwarding; if packets are missing, with new device counts.

        Only this device's own buffers can be read in shared memory, which is faster than sending.
        """
        outgoing = self._take(part, len(frame))
        outgoing.payload[:] = frame
        if np.count_nonzero(partial.counts) < len(partial.counts):
            partial.write_side(outgoing.payload)
        return outgoing

    def _take(self, part: int, num_bytes: int) -> SendBuffer:
        if part not in self._buffers:
            self._buffers[part] = self._buffer_pool(num_bytes)
        return self._buffers[part].take(1)[0]
