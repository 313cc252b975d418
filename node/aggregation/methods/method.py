"""The interface of gossip methods. In each gossip step a method makes the message, then updates x.

The exchange between these two calls encodes the message, sends it, and applies the radio.
"""

from abc import ABC, abstractmethod
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

import torch

from node.aggregation.heard import Heard, NeighbourMessages
from node.aggregation.mixing import WeightedSum
from protocol.errors import BadInput
from protocol.wire.codec import Layout


@dataclass(frozen=True)
class GossipStep:
    """One gossip step of one device."""

    device: int
    round: int
    number: int
    """Number of the step within its round, from 0."""
    size: float
    """Step size g of mixing: `aggregation.step`, after its decay."""
    weights: Mapping[int, float]
    """Weight of each neighbour in the mixing matrix, heard or not."""
    shares: Mapping[int, float] = field(default_factory=dict)
    """Weight of this device at each neighbour that it sends to; `weights` again, unless links go one way."""


class Answers:
    """What a device has heard in one gossip step. All vectors are valid only during `Method.update_`."""

    def __init__(self, own: torch.Tensor, arrived: WeightedSum) -> None:
        self.own = own
        """This device's message as its neighbours decode it; in a built-in method it may be x itself."""
        self._arrived = arrived

    def neighbours(self) -> list[Heard]:
        """Return the neighbours with which at least one packet was exchanged, in a fixed order."""
        if not isinstance(self._arrived, NeighbourMessages):
            raise BadInput("aggregation.method: reads its neighbours one by one; set its reads_each = True")
        return self._arrived.heard(self.own)

    def mix_(self, x: torch.Tensor, size: float) -> None:
        """Add size * sum of w_j (message_j - own) over what was received to x, in place; only once a step."""
        self._arrived.mix_(x, None if self.own is x else self.own, size)


class Method(ABC):
    """A method of gossip. Own methods derive from it."""

    reads_each = True
    """Whether `update_` reads the neighbours one by one. If not, only their weighted sum is kept."""
    bias: torch.Tensor | None = None
    """Added to every gradient of the local steps, in the shape of x; None: nothing is added."""

    def state_dict(self) -> dict[str, Any]:
        """Return what this method keeps from one round to the next."""
        return {}

    def load_state_dict(self, state: dict[str, Any]) -> None:  # noqa: B027  # most methods keep nothing
        """Continue an interrupted run with such a state."""

    def begin_anew(self) -> None:  # noqa: B027
        """Forget what must sum to zero over all devices: one has died, or frames were missing."""

    def begin_round(self, x: torch.Tensor) -> None:  # noqa: B027
        """See x, shape (num_values,), before the local steps; keep only a copy of it."""

    def message(self, x: torch.Tensor, step: GossipStep) -> torch.Tensor:
        """Return what all neighbours are told, for an own method in the shape of x; x must not change."""
        return x

    @abstractmethod
    def update_(self, x: torch.Tensor, answers: Answers, step: GossipStep) -> None:
        """Change x, shape (num_values,), in place."""


def create_accumulator(
    method: Method, layout: Layout, x: torch.Tensor, weights: Mapping[int, float]
) -> WeightedSum:
    """Return the accumulator that a method needs: a vector for each neighbour, or their sum."""
    return NeighbourMessages(layout, x, weights) if method.reads_each else WeightedSum(layout, x)
