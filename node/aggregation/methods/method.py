"""The interface of gossip methods. In each gossip step a method makes the message, then updates x.

The exchange between these two calls encodes the message, sends it, and applies the radio.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from math import nan
from typing import Any, NamedTuple, Protocol, TypeAlias

import torch

from node.aggregation.heard import Heard, NeighbourMessages, VariableMessages
from node.aggregation.mixing import WeightedSum
from protocol.arrays import Floats
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment
from protocol.radio.logged_values import Logged, log_values
from protocol.wire.codecs.codec import Layout

Message: TypeAlias = torch.Tensor | Mapping[int, torch.Tensor] | None
"""One tensor for all neighbours, one for each neighbour by its number, or nothing."""
Evaluator: TypeAlias = Callable[[torch.Tensor, int, int | None], float]
"""Takes parameters, a round and a number of samples, and returns the result of `GossipStep.evaluate`."""

_DEFAULT_EXPERIMENT = Experiment()


@dataclass(frozen=True)
class MessageSpec:
    """What a custom method sends. Frames, slots, energy, plans and memory estimates follow from it."""

    shape: int | tuple[int, ...] | None = None
    """The shape of a message, such as `(2, num_values)` for two vectors; by default that of the
    parameters."""
    per_neighbour: bool = False
    """Whether `message` returns a dict with a tensor for each neighbour. A digital radio then needs
    `radio.cast = "unicast"`."""
    optional: bool = False
    """Whether `message` may return `None`, or leave out neighbours. A silent device still receives."""
    variable: bool = False
    """Whether a message may be shorter than `shape`: a vector with fewer values, or a tensor with fewer rows.
    Only what is sent costs airtime and energy, and receivers find its number of values in `Heard.length`.
    Slots, budgets and plans assume `shape`."""


class Surroundings(Protocol):
    """What the radio of a device tells a custom method. It is computed only if the method asks."""

    @property
    def method_log(self) -> Logged:
        """The values that the gossip method has logged in the current round."""

    def link_snrs_db(self, round_: int) -> Mapping[int, float]:
        """Return `GossipStep.snr_db`."""

    def points_m(self, round_: int) -> Floats:
        """Return the positions and heights of all devices, shape (num_devices, 3)."""


@dataclass(frozen=True)
class GossipStep:
    """One gossip step of one device."""

    device: int
    """The number of this device."""
    round: int
    """The round, counted from 0."""
    number: int
    """Number of the step within its round, from 0."""
    size: float
    """Step size g of mixing: `aggregation.step`, after its decay."""
    weights: Mapping[int, float]
    """The weight of each neighbour in the mixing matrix, whether or not its message arrived."""
    shares: Mapping[int, float] = field(default_factory=dict)
    """The weight of this device at each receiver. It differs from `weights` only on directed links."""
    experiment: Experiment = field(default=_DEFAULT_EXPERIMENT, repr=False)
    """For a custom method: all settings of the run, such as `experiment.training.learning_rate`. Of a list
    of `training.local_steps`, it has this device's number."""
    loss: float = nan
    """For a custom method: the mean training loss of this device in this round; NaN without local steps."""
    decisions: Mapping[int, Mapping[str, float]] = field(default_factory=dict)
    """For a custom method: by device, the fields and `values` of the policy's `Decision`, as in
    `decisions[step.device]["bits"]`. A server has those of all devices, and a client its own. In gossip a
    device also has those of its neighbours, unless the policy reads private values."""
    _surroundings: Surroundings | None = field(default=None, repr=False, compare=False)
    _evaluator: Evaluator | None = field(default=None, repr=False, compare=False)

    def evaluate(self, parameters: torch.Tensor, num_samples: int | None = None) -> float:
        """For a custom method: return the loss of some parameters on this device's training samples.

        All calls of a round get the same random samples. The model is in evaluation mode and keeps its
        layers of `model.local`; it is not changed. A call is charged a third of the time and energy of
        training on as many samples. It returns infinity if the budgets cannot pay for that, and NaN on a
        device without data. Private runs and training scripts refuse it.

        Args:
            parameters: A parameter vector of shape (num_values,), such as `x` or `Heard.values`.
            num_samples: The number of samples, by default `training.batch_size`. A device with fewer uses
                all of them.
        """
        if self._evaluator is None:
            raise BadInput(
                "step.evaluate: needs the built-in trainer, which has the samples; remove the call"
            )
        return self._evaluator(parameters, self.round, num_samples)

    def log(self, **values: float) -> None:
        """For a custom method: add columns to this device's row of `Run.rounds`, with the mean of a round.

        Args:
            **values: A real number for each name.
        """
        log_values(self._surroundings.method_log if self._surroundings else {}, values, "step.log")

    @property
    def snr_db(self) -> Mapping[int, float]:
        """For a custom method: by receiver, the SNR (Es/N0) of this device's signal in this round, in dB.

        It includes fading, interference, and the power and band of a policy, and is infinite on links without
        an SNR. A server has the SNR of each client's uplink, and infinity for its own update.
        """
        assert self._surroundings is not None
        return self._surroundings.link_snrs_db(self.round)

    @property
    def positions_m(self) -> Floats:
        """For a custom method: the position of each device in metres, shape (num_devices, 2)."""
        assert self._surroundings is not None
        return self._surroundings.points_m(self.round)[:, :2].copy()


class MethodInputs(NamedTuple):
    """What the factory of a built-in method gets."""

    experiment: Experiment
    device: int
    layout: Layout
    x: torch.Tensor
    """The parameters, followed by the running statistics, shape (num_values,)."""
    num_statistics: int


class Answers:
    """The messages that a device received in one gossip step.

    All vectors are valid only during `Method.update_`, so copy those that you keep.
    """

    def __init__(self, own: torch.Tensor, arrived: WeightedSum, round_: int = 0) -> None:
        self._round = round_
        self.own = own
        """This device's message as its neighbours decode it. If it has sent no common message, and on a
        server, this is the parameters, or zeros if messages have another shape. These also fill up a short
        message."""
        self._arrived = arrived

    def neighbours(self) -> list[Heard]:
        """Return the neighbours with which at least one packet was exchanged, in a fixed order."""
        if not isinstance(self._arrived, NeighbourMessages):
            raise BadInput(
                "aggregation.method: reads the messages of individual neighbours; set reads_each = True in "
                "its class"
            )
        return self._arrived.heard(self.own, self._round)

    def sum(self) -> torch.Tensor:
        """Return the sum of w_j message_j over the received values; before `mix_`."""
        return self._arrived.total().view(self.own.shape)

    def mean(self) -> torch.Tensor:
        """Return the weighted mean of the received values, with NaN where none arrived; before `mix_`."""
        return self._arrived.mean().view(self.own.shape)

    def mix_(self, x: torch.Tensor, size: float) -> None:
        """Add size * sum of w_j (message_j - own) over the received values to `x`, at most once a step.

        Args:
            x: The tensor that is changed in place, in the shape of a message.
            size: The step size, usually `GossipStep.size`.
        """
        if x.shape != self.own.shape:
            raise BadInput(
                f"aggregation.method: mix_ gets the shape {tuple(x.shape)}; expected that of a message, "
                f"{tuple(self.own.shape)}"
            )
        if x.ndim == 1:
            self._arrived.mix_(x, None if self.own is x else self.own, size)
        else:
            self._arrived.mix_(x.view(-1), self.own.view(-1), size)


class Method(ABC):
    """Base class of custom methods, for `aggregation.method`.

    In each gossip step, `message` gives the vector to send, and `update_` combines the parameters with the
    received messages. Only `update_` is required. With a server, the clients call `message` after their
    local steps, and the server calls `update_` on the global model, which it then sends to the clients.
    """

    reads_each = True
    """Whether `update_` reads the neighbours one by one. If not, only their weighted sum is kept, which is
    faster, and is all that an analog radio delivers."""
    bias: torch.Tensor | None = None
    """A vector that is added to every gradient of the local steps, or `None`. It is read after
    `begin_round`."""
    tensor_shapes: Mapping[str, tuple[int, ...]]
    """The name and shape of each tensor in the parameter vector, in its order. It is set after `__init__`,
    and before any other call."""

    def message_spec(self, num_values: int) -> MessageSpec:
        """Declare what `message` returns; by default one tensor in the shape of the parameters.

        Args:
            num_values: The number of parameters, including running statistics.
        """
        return MessageSpec()

    def state_dict(self) -> dict[str, Any]:
        """Return the state to checkpoint. Unless this is overridden, changed attributes are saved for you."""
        return {}

    def load_state_dict(self, state: dict[str, Any]) -> None:  # noqa: B027  # most methods keep nothing
        """Continue from a checkpoint.

        Args:
            state: The result of `state_dict`.
        """

    def begin_anew(self) -> None:  # noqa: B027
        """Reset all state that must sum to zero over the devices, after one died or frames were missing."""

    def begin_round(self, x: torch.Tensor) -> None:  # noqa: B027
        """Observe the parameters before the local steps.

        Args:
            x: The parameters, of shape (num_values,). Copy them if you keep them.
        """

    def message(self, x: torch.Tensor, step: GossipStep) -> Message:
        """Return what is sent to the neighbours, as `message_spec` declares it; by default `x` itself.

        Args:
            x: The parameters, which must not be changed.
            step: The current gossip step.
        """
        return x

    @abstractmethod
    def update_(self, x: torch.Tensor, answers: Answers, step: GossipStep) -> None:
        """Update the parameters in place.

        Args:
            x: The parameters, of shape (num_values,).
            answers: The received messages.
            step: The current gossip step.
        """


def placeholder(x: torch.Tensor, num_values: int) -> torch.Tensor:
    """Return what stands for a device's own message of so many values if it has no common one."""
    return x if len(x) == num_values else x.new_zeros(num_values)


def padded(message: torch.Tensor, x: torch.Tensor, num_values: int) -> torch.Tensor:
    """Return a device's own message, filled up to so many values with those of its `placeholder`."""
    return torch.cat((message, placeholder(x, num_values)[len(message) :]))


def create_accumulator(
    method: Method, layout: Layout, x: torch.Tensor, weights: Mapping[int, float], *, variable: bool = False
) -> WeightedSum:
    """Return the accumulator that a method needs: a vector for each neighbour, or their sum."""
    if variable:
        return VariableMessages(layout, x, weights)
    return NeighbourMessages(layout, x, weights) if method.reads_each else WeightedSum(layout, x)
