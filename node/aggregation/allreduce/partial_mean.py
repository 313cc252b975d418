"""The mean of a chunk over a radio that can lose packets.

A frame carries the mean over some devices, and for every packet the number of devices in it. A packet that
stays lost removes the devices behind it from the mean, and the counts show that. With adaptive local steps,
the mean statistics of the devices come first.
"""

from collections import Counter
from collections.abc import Sequence
from dataclasses import replace

import numpy as np
import numpy.typing as npt
import torch

from node.aggregation.allreduce.mean import Contribution, Mean
from node.aggregation.mixing import WeightedSum
from node.host.processor import bring
from node.radio.buckets import Bucket, Inbound
from node.radio.codecs.codec import Codec
from node.radio.link import Link
from node.radio.packets import spans, spread
from node.transport.payloads import SendBuffer
from protocol.arrays import Bytes
from protocol.link.access.medium_access import COUNT_BITS, partial_mean_bits
from protocol.link.bit_errors import Counts
from protocol.wire.device_stats import STATS_BYTES, DeviceStats


class PartialMean(Mean):
    """A mean with a count for each packet. It changes the model only at the end of an unbroken exchange."""

    has_stamps = False
    """Whether its frames have room for the stamps of a compressed tree."""

    def __init__(
        self, link: Link, codec: Codec, bucket: Bucket, num_members: int, x: torch.Tensor, *, adaptive: bool
    ) -> None:
        """Create a mean on the processor of x, whose frames carry statistics if `adaptive` is set."""
        self._stats_bytes = STATS_BYTES if adaptive else 0
        side_bits = 8 * self._stats_bytes + partial_mean_bits(has_stamps=self.has_stamps) * bucket.num_packets
        super().__init__(link, codec, replace(bucket, side_bits=side_bits), num_members)
        self.counts: Counts = np.zeros(bucket.num_packets, dtype=np.int64)
        """The number of devices in each packet."""
        self._sum = WeightedSum(bucket.layout, x)

    def begin_(self, contribution: Contribution) -> None:
        """Start a round with the mean over no devices."""
        self._contribution = contribution
        self._own = contribution.x[self.bucket.values]
        self._clear_()

    def has_devices(self, inbound: Inbound) -> bool:
        """Return whether a usable packet of a frame has the values of any device."""
        return bool(np.count_nonzero(self._counts_of(inbound.payload)[inbound.usable]))

    def reduce_(self, inbounds: Sequence[Inbound], outgoing: Bucket, *, is_complete: bool) -> SendBuffer:
        """Average this device's values with the packets of received means, and return the encoded result."""
        if self._contribution.is_included:
            self._sum.add_(self._own_term(), 1.0, self.bucket.all_packets)
            self.counts += 1
        self.stats = self.stats.joined(self._contribution.stats)
        for inbound in inbounds:
            counts = self._usable_counts(inbound)
            for count in sorted(set(counts.tolist()) - {0}):
                self._sum.add_received_(inbound, float(count), counts == count)
            self.counts += counts
            self._join_stats(inbound)
        self._divide_()
        return self._pack(outgoing, rounds=is_complete)

    def take_(self, inbound: Inbound) -> None:
        """Replace this mean by the received packets of the complete one."""
        self._clear_()
        self.counts = self._usable_counts(inbound)
        self._join_stats(inbound)
        self._sum.add_received_(inbound, 1.0, self.counts > 0)

    def forward(self, inbound: Inbound, outgoing: Bucket) -> SendBuffer:
        """Return the received frame with a count of 0 for each lost packet, and with accepted bit errors."""
        if inbound.has_bit_errors:
            return self._pack(outgoing, rounds=False)
        buffer = super().forward(inbound, outgoing)
        if np.count_nonzero(self.counts) < len(self.counts):
            self._write_side(buffer.payload)
        return buffer

    def settle_(self, histogram: Counter[int], *, is_broken: bool) -> None:
        """Move the model to the mean unless the exchange is broken, and add the counts to a histogram."""
        if is_broken:
            self._clear_()
        step_size = self._contribution.step_size
        for span in spans(self.counts > 0, self.bucket.layout):
            if step_size == 1:  # all devices must end with the same bits, whatever they had
                self._own[span].copy_(self._sum.s[span])
            else:
                self._own[span].lerp_(self._sum.s[span], step_size)
        histogram.update(self.counts.tolist())

    def _clear_(self) -> None:
        self._sum.clear_()
        self.counts.fill(0)
        self.stats = DeviceStats()

    def _own_term(self) -> torch.Tensor:
        """Return what this device adds to the sum."""
        return self._own

    def _divide_(self) -> None:
        """Divide each packet of the sum by its number of devices. Without any device, the mean is 0."""
        total = self._sum.s
        first = int(self.counts[0])
        if np.count_nonzero(self.counts != first):
            counts = np.maximum(self.counts, 1).astype(np.float32)
            total.div_(spread(bring(counts, total.device), self.bucket.layout))
        elif first == 0:
            total.zero_()
        elif first > 1:
            total.div_(float(first))

    def _pack(self, outgoing: Bucket, *, rounds: bool) -> SendBuffer:
        """Encode the mean as a frame. If `rounds` is set, replace it by the values that receivers decode."""
        buffer, decoded = self._encode(self._sum.s, outgoing, decodes=rounds)
        self._write_side(buffer.payload)
        if decoded is not None:
            self._sum.s.copy_(decoded)
        return buffer

    def _usable_counts(self, inbound: Inbound) -> Counts:
        """Return the number of devices in each packet of a frame; 0 if it is lost or impossible."""
        counts = self._counts_of(inbound.payload).astype(np.int64)
        counts[~inbound.usable | (counts + self.counts > self._num_members)] = 0
        return counts

    def _counts_of(self, frame: Bytes) -> npt.NDArray[np.uint16]:
        """Return a view of the device counts in the side information of a frame."""
        start = self._stats_bytes
        return frame[start : start + COUNT_BITS // 8 * self.bucket.num_packets].view("<u2")

    def _join_stats(self, inbound: Inbound) -> None:
        if self._stats_bytes and not inbound.missed_deadline:
            self.stats = self.stats.joined(DeviceStats.read(inbound.payload))

    def _write_side(self, frame: Bytes) -> None:
        """Write the statistics and the device counts to the front of a frame."""
        if self._stats_bytes:
            self.stats.write(frame)
        self._counts_of(frame)[:] = self.counts
