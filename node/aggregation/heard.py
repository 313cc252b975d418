"""The messages of single neighbours, for methods that need more than their weighted sum."""

from collections.abc import Mapping
from dataclasses import dataclass
from functools import cached_property
from typing import NamedTuple, Self

import torch
from torch.nn.functional import pad

from node.aggregation.mixing import WeightedSum
from node.host.processor import bring
from node.radio.buckets import Bucket, resized
from node.radio.packets import spread
from protocol.link.bit_errors import Mask
from protocol.wire.codecs.codec import Layout, Selection


class Age(NamedTuple):
    """The round in which a message was sent, and its age in rounds and in simulated seconds."""

    round: int
    rounds: int = 0
    seconds: float = 0.0

    @classmethod
    def of(cls, sent_round: int, sent_air_s: float, *, round_: int, air_s: float) -> Self:
        """Return the age of a message at a receiver, whose round may be behind that of the sender."""
        return cls(sent_round, max(round_ - sent_round, 0), max(air_s - sent_air_s, 0.0))


@dataclass(frozen=True)
class Heard:
    """The message of one neighbour in a gossip step."""

    device: int
    """The number of the neighbour."""
    weight: float
    """Its weight in the mixing matrix."""
    values: torch.Tensor
    """Its message, in the declared shape. Values that were lost or not sent are those of `Answers.own`."""
    received_packets: Mask
    delivered_packets: Mask | None
    layout: Layout
    received_length: int | None = None
    delivered_length: int | None = None
    round: int = 0
    """The round in which the neighbour has sent it. An asynchronous one may be ahead of this device."""
    age_rounds: int = 0
    """The rounds by which it is behind this device, at least 0; with FedBuff, its staleness."""
    age_s: float = 0.0
    """The simulated seconds since its transmission began. Both ages are 0 in synchronous rounds."""

    @property
    def length(self) -> int:
        """The number of values that it has sent, which are the first of `values.flatten()`."""
        return self.layout.num_values if self.received_length is None else self.received_length

    @cached_property
    def received(self) -> torch.Tensor:
        """Whether each of its values was received, as booleans in the shape of `values`.

        With `radio.symmetric`, a value counts only if its packet arrived in both directions, or if this
        device has sent no such packet.
        """
        return self._spread(self.received_packets, self.received_length)

    @cached_property
    def delivered(self) -> torch.Tensor | None:
        """Whether each of this device's values counts at the neighbour; `None` without acknowledgements."""
        packets = self.delivered_packets
        return None if packets is None else self._spread(packets, self.delivered_length)

    def _spread(self, packets: Mask, length: int | None) -> torch.Tensor:
        of_values = spread(bring(packets, self.values.device), self.layout)
        if length is not None:
            of_values[length:] = False
        return of_values.reshape(self.values.shape)


class _Message(WeightedSum):
    """The packets of one neighbour: s has their values without a weight, m is 1 for those received."""

    delivered: Mask | None = None
    length: int | None = None
    """The values that the neighbour has sent; None if messages have one length."""
    delivered_length: int | None = None
    age: Age | None = None
    """None in synchronous rounds."""

    def add_whole_(self, xj: torch.Tensor, weight: float) -> None:
        super().add_whole_(xj, 1.0)

    def add_(self, xj: torch.Tensor, weight: float, intact: Mask) -> None:
        if self.length is not None:
            self.length = len(xj)
            intact = resized(intact[: self._layout.first(self.length).num_packets], len(self.m))
            xj = pad(xj, (0, len(self.s) - self.length))
        super().add_(xj, 1.0, intact)

    def add_bucket_(self, xj: torch.Tensor, weight: float, bucket: Bucket, intact: Mask) -> None:
        super().add_bucket_(xj, 1.0, bucket, intact)

    def add_selection_(self, xj: torch.Tensor, weight: float, selection: Selection, counted: Mask) -> None:
        super().add_selection_(xj, 1.0, selection, counted)


class NeighbourMessages(WeightedSum):
    """Accumulator with one vector for each neighbour."""

    def __init__(self, layout: Layout, x: torch.Tensor, weights: Mapping[int, float]) -> None:
        super().__init__(layout, x)
        self._messages: list[_Message] = []
        self.expect(weights)

    def expect(self, weights: Mapping[int, float]) -> None:
        """Take the neighbours of a round, with their weights; vectors of earlier ones are used again."""
        self._weights = weights
        self._messages += [_Message(self._layout, self.s) for _ in range(len(weights) - len(self._messages))]
        self._of = dict(zip(weights, self._messages, strict=False))

    def clear_(self) -> None:
        """Reset for a new gossip step."""
        for one in self._of.values():
            one.clear_()
            one.delivered = None

    def of(self, device: int) -> WeightedSum:
        """Return the accumulator of a neighbour's packets."""
        return self._of[device]

    def record_age(self, device: int, age: Age) -> None:
        """Note how old the message of a neighbour is."""
        self._of[device].age = age

    def record_delivery(self, device: int, packets: Mask | None) -> None:
        """Note which packets of this device count at a neighbour; None: unknown."""
        self._of[device].delivered = packets

    def heard(self, own: torch.Tensor, round_: int = 0) -> list[Heard]:
        """Return the neighbours with which a packet was exchanged; own: the values for missing packets."""
        found = []
        for device, one in self._of.items():
            values = one.s.view(own.shape)
            heard = self._heard(device, values, round_)
            if heard.received_packets.any() or (one.delivered is not None and one.delivered.any()):
                if one.length is not None or not heard.received_packets.all():
                    torch.where(heard.received, values, own, out=values)
                found.append(heard)
        return found

    def total(self) -> torch.Tensor:
        """Add up the neighbours' messages, and return their weighted sum as `WeightedSum` does."""
        self._add_up_()
        return super().total()

    def mean(self) -> torch.Tensor:
        """Add up the neighbours' messages, and return their weighted mean as `WeightedSum` does."""
        self._add_up_()
        return super().mean()

    def mix_(self, x: torch.Tensor, xhat: torch.Tensor | None, step: float = 1.0) -> None:
        """Add up the neighbours' messages, and mix them into x as `WeightedSum` does."""
        self._add_up_()
        super().mix_(x, xhat, step)

    def _heard(self, device: int, values: torch.Tensor, round_: int = 0) -> Heard:
        one = self._of[device]
        details = (one.length, one.delivered_length, *(one.age or Age(round_)))
        return Heard(device, self._weights[device], values, one.m > 0, one.delivered, self._layout, *details)

    def _add_up_(self) -> None:
        super().clear_()
        for device, one in self._of.items():
            self.add_(one.s, self._weights[device], one.m > 0)


class VariableMessages(NeighbourMessages):
    """Accumulator for messages of any length. These may end within a packet, so weights are kept by value."""

    def clear_(self) -> None:
        """Reset for a new gossip step."""
        super().clear_()
        for one in self._of.values():
            one.length = 0

    def record_delivery(self, device: int, packets: Mask | None) -> None:
        """Note which packets of this device's message count at a neighbour; None: unknown."""
        super().record_delivery(device, None if packets is None else resized(packets, len(self.m)))

    def record_length(self, device: int, length: int) -> None:
        """Note how many values this device has sent to a neighbour."""
        self._of[device].delivered_length = length

    def total(self) -> torch.Tensor:
        """Return the weighted sum of the received values."""
        total, _ = self._sum_and_weights()
        return total

    def mean(self) -> torch.Tensor:
        """Return their weighted mean, with NaN where none was received."""
        total, weights = self._sum_and_weights()
        return total.div_(weights)

    def mix_(self, x: torch.Tensor, xhat: torch.Tensor | None, step: float = 1.0) -> None:
        """Mix the received values into x, as `WeightedSum` does."""
        total, weights = self._sum_and_weights()
        x.add_(total.addcmul_(weights, x if xhat is None else xhat, value=-1), alpha=step)

    def _sum_and_weights(self) -> tuple[torch.Tensor, torch.Tensor]:
        total = torch.zeros_like(self.s)
        weights = torch.zeros_like(self.s)
        for device, one in self._of.items():
            received = self._heard(device, one.s).received
            total.add_(one.s.where(received, 0), alpha=self._weights[device])
            weights.add_(received, alpha=self._weights[device])
        return total, weights
