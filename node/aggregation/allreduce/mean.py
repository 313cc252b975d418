"""The mean of one bucket on its way along a tree or a ring, and its form for a link without losses."""
# See docs/decisions/aggregation.md#schedules-of-trees-and-rings

from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Sequence
from dataclasses import replace
from typing import NamedTuple

import torch

from node.radio.buckets import Bucket, Inbound
from node.radio.codecs.codec import Codec
from node.radio.link import Link
from node.transport.payloads import SendBuffer
from protocol.wire.device_stats import DeviceStats


class Contribution(NamedTuple):
    """What a device brings to the averaging of one round."""

    x: torch.Tensor
    """Its parameters, which move to the mean: x += step_size (mean - x)."""
    step_size: float
    is_included: bool
    """Whether x belongs in the mean. It does not if the device only relays, or has diverged."""
    stats: DeviceStats


class Mean(ABC):
    """Combines the values of one bucket over more and more devices, and writes the result to the model."""

    num_devices = 0
    """The devices in the mean, for the header of its frames; 0 if each packet has its own count."""
    stats = DeviceStats()
    """The mean statistics of the devices, for adaptive local steps."""

    def __init__(self, link: Link, codec: Codec, bucket: Bucket, num_members: int) -> None:
        self.codec = codec
        self.bucket = bucket
        self._link = link
        self._num_members = num_members

    def bucket_for(self, part: int) -> Bucket:
        """Return the bucket that carries this mean in a part of the round."""
        return replace(self.bucket, part=part, pool=part)

    @abstractmethod
    def begin_(self, contribution: Contribution) -> None:
        """Start a round with the mean over no devices."""

    @abstractmethod
    def has_devices(self, inbound: Inbound) -> bool:
        """Return whether a received bucket has usable values of any device."""

    @abstractmethod
    def reduce_(self, inbounds: Sequence[Inbound], outgoing: Bucket, *, is_complete: bool) -> SendBuffer:
        """Average this device's values with received means, each weighted by its number of devices.

        Args:
            inbounds: The received means, in the order in which they are added.
            outgoing: The bucket in which the result will be sent.
            is_complete: Whether the result covers all devices. This device then keeps it as the others
                decode it, so that all end with the same values.

        Returns:
            The encoded result.
        """

    @abstractmethod
    def take_(self, inbound: Inbound) -> None:
        """Replace this mean by the complete one that has arrived."""

    def forward(self, inbound: Inbound, outgoing: Bucket) -> SendBuffer:
        """Return the complete mean that has arrived, for the next devices."""
        return self._link.forward(inbound, outgoing)

    def complete_(self) -> None:  # noqa: B027
        """Take note that the mean is complete, and has been passed on."""

    @abstractmethod
    def settle_(self, histogram: Counter[int], *, is_broken: bool) -> None:
        """End the round, after which the model has the mean wherever there is one.

        Args:
            histogram: Gets the packets of this bucket added, by the number of devices in their mean. Those
                that keep this device's values count under 0.
            is_broken: Whether the exchange was stopped before its end.
        """

    def _encode(
        self, values: torch.Tensor, bucket: Bucket, *, decodes: bool, in_place: bool = False
    ) -> tuple[SendBuffer, torch.Tensor | None]:
        """Return one payload for all receivers, and the `Encoded.xhat` of the values."""
        device = self._link.peers.device  # a root without children needs the payload, too
        encoded = self._link.pack(self.codec, values, bucket, (device,), decodes=decodes, in_place=in_place)
        return encoded.outgoing[device], encoded.xhat


class InPlaceMean(Mean):
    """A mean that changes the model as soon as it is complete, so that no copy of the model is needed.

    If the exchange breaks, the complete buckets stay, and the others still have the device's own values.
    """

    def __init__(
        self, link: Link, codec: Codec, bucket: Bucket, num_members: int, scratch: torch.Tensor
    ) -> None:
        """Create a mean that computes in `scratch`, which all buckets can share."""
        super().__init__(link, codec, bucket, num_members)
        self._scratch = scratch[: bucket.layout.num_values]
        self._values = self._scratch

    def begin_(self, contribution: Contribution) -> None:
        """Start a round."""
        self._contribution = contribution
        self._own = contribution.x[self.bucket.values]
        self._is_complete = False

    def has_devices(self, inbound: Inbound) -> bool:
        """Return whether a received bucket has usable values of any device."""
        return self._count(inbound) > 0

    def reduce_(self, inbounds: Sequence[Inbound], outgoing: Bucket, *, is_complete: bool) -> SendBuffer:
        """Average this device's values with received means, and return the encoded result."""
        is_full_step = self._contribution.step_size == 1
        out = self._own if is_complete and is_full_step else self._scratch
        mean = self._own
        self.num_devices = int(self._contribution.is_included)
        for inbound in inbounds:
            count = self._count(inbound)
            if not 0 < count <= self._num_members - self.num_devices:
                continue
            values, _, _ = inbound.pieces[0]
            if self.num_devices:
                mean = torch.add(mean, values, alpha=count, out=out)
            else:
                mean = torch.mul(values, count, out=out)
            self.num_devices += count
        if self.num_devices == 0:
            mean = self._scratch.zero_()
        elif self.num_devices > 1:
            mean.div_(float(self.num_devices))
        # These values of x change only when their mean comes back, which shows that they have been sent.
        in_place = mean is self._own and is_full_step
        buffer, decoded = self._encode(mean, outgoing, decodes=is_complete, in_place=in_place)
        self._values = mean if decoded is None else decoded
        return buffer

    def take_(self, inbound: Inbound) -> None:
        """Replace this mean by the complete one that has arrived."""
        self._values, _, _ = inbound.pieces[0]
        self.num_devices = self._count(inbound)

    def complete_(self) -> None:
        """Move this bucket of the model to the mean."""
        if self.num_devices and self._contribution.step_size != 1:
            self._own.lerp_(self._values, self._contribution.step_size)
        elif self.num_devices and self._values is not self._own:
            self._own.copy_(self._values)
        self._values = self._scratch  # lets go of received memory
        self._is_complete = True

    def settle_(self, histogram: Counter[int], *, is_broken: bool) -> None:
        """Count the packets of this bucket. The model has changed already."""
        histogram[self.num_devices if self._is_complete else 0] += self.bucket.num_packets

    def _count(self, inbound: Inbound) -> int:
        """Return the number of devices in a received mean; 0 if it is impossible, or the mean not finite."""
        assert inbound.header is not None
        if inbound.not_finite is not None and inbound.not_finite.any():
            return 0
        return inbound.header.num_devices if inbound.header.num_devices <= self._num_members else 0
