"""Mixers: what digital gossip does with the buckets that it receives."""

from collections.abc import Sequence

import torch

from node.aggregation.methods.method import padded
from node.aggregation.mixing import WeightedSum, mixing_step
from node.radio.buckets import Bucket, Inbound
from protocol.experiment.sections.aggregation import Aggregation
from protocol.link.bit_errors import Mask


class Mixer:
    """Collects the neighbours' messages in an accumulator, from which the method then updates the model."""

    needs_common_epoch = True
    """Whether a neighbour counts only if both ends have reset their corrections equally often."""
    has_lengths = False
    """Whether a message may be shorter than declared."""

    def __init__(self, arrived: WeightedSum) -> None:
        self.arrived = arrived
        self._decoded: torch.Tensor | None = None

    def begin(self, message: torch.Tensor, round_: int, first: torch.Tensor | None) -> torch.Tensor | None:
        """Start a gossip step.

        Args:
            message: The message of this device.
            round_: The round.
            first: Its first bucket as the neighbours decode it; None if that is exact.

        Returns:
            A tensor that has the whole decoded message after the last bucket, if the method needs one.
        """
        self.arrived.clear_()
        if first is None or len(first) == len(message):
            return first
        self._decoded = torch.empty_like(message)
        return self._decoded

    def add_(self, inbound: Inbound, weight: float, usable: Mask) -> None:
        """Add the usable packets of a neighbour's bucket with its weight."""
        total = self.arrived.of(inbound.device)
        if usable is inbound.bucket.all_packets and inbound.bucket.num_buckets == 1:
            values, _, _ = inbound.pieces[0]
            total.add_whole_(values, weight)
        else:
            total.add_received_(inbound, weight, usable)

    def finish_(self, bucket: Bucket, decoded: torch.Tensor | None) -> None:
        """Finish a bucket after that of the last neighbour, given this device's own as they decode it."""
        if self._decoded is not None and decoded is not None:
            self._decoded[bucket.values] = decoded
            if bucket.number == bucket.num_buckets - 1:
                self._decoded = None  # it must not outlast the gossip step


class VariableMixer(Mixer):
    """Collects messages whose senders choose their lengths."""

    has_lengths = True

    def __init__(self, arrived: WeightedSum, x: torch.Tensor) -> None:
        super().__init__(arrived)
        self._x = x

    def begin(self, message: torch.Tensor, round_: int, first: torch.Tensor | None) -> torch.Tensor:
        """Start a gossip step, and return this device's decoded message in the declared length."""
        self.arrived.clear_()
        return padded(message if first is None else first, self._x, len(self.arrived.s))


class InPlaceMixer(Mixer):
    """Takes the weighted mean bucket by bucket, so that a large model needs no accumulator of its size."""

    def __init__(
        self, arrived: WeightedSum, buckets: Sequence[Bucket], x: torch.Tensor, aggregation: Aggregation
    ) -> None:
        super().__init__(arrived)
        self._sums = {layout: WeightedSum(layout, x) for layout in {bucket.layout for bucket in buckets}}
        self._aggregation = aggregation
        self._x = x
        self._step_size = 1.0

    def begin(self, message: torch.Tensor, round_: int, first: torch.Tensor | None) -> None:
        """Start a gossip step whose message is the model itself."""
        self._x = message
        self._step_size = mixing_step(self._aggregation, round_)

    def add_(self, inbound: Inbound, weight: float, usable: Mask) -> None:
        """Add the usable packets of a neighbour's bucket to the sum of that bucket."""
        total = self._sums[inbound.bucket.layout]
        values, _, _ = inbound.pieces[0]
        if usable is inbound.bucket.all_packets:
            total.add_whole_(values, weight)
        else:
            total.add_(values, weight, usable)

    def finish_(self, bucket: Bucket, decoded: torch.Tensor | None) -> None:
        """Mix the sum into this bucket of the model."""
        total = self._sums[bucket.layout]
        total.mix_(self._x[bucket.values], decoded, self._step_size)
        total.clear_()
