"""Custom methods: their declaration, and the checks of what they return."""

from collections.abc import Mapping
from dataclasses import replace
from math import nan, prod
from numbers import Integral
from typing import Any

import torch

from node.aggregation.methods.method import (
    Answers,
    Evaluator,
    GossipStep,
    Message,
    MessageSpec,
    Method,
    Surroundings,
)
from node.learning.global_state.seeded import creating
from node.learning.model.flat_model import FlatModel
from protocol.components.loader import call, short
from protocol.errors import BadInput
from protocol.experiment.base.custom_component import is_custom, thaw
from protocol.experiment.base.method_specs import DeclaredMethod
from protocol.experiment.checks.traits import find_unmet_declarations
from protocol.experiment.experiment import Experiment
from protocol.experiment.sized import shapes_of, with_method, with_shapes
from protocol.link.channel import distorts_values

MAX_MESSAGE_VALUES = 2**30 - 2**20
"""A frame header counts the bytes of a payload in 32 bits."""


def with_declared_method(experiment: Experiment, model: FlatModel, num_statistics: int) -> Experiment:
    """Return the experiment with the declaration of its custom method, if it has one.

    num_statistics: running statistics that frames treat apart. Raises BadInput if other settings
    rule out what the method declares.
    """
    name = experiment.aggregation.method
    if not is_custom(name):
        return experiment
    experiment = with_shapes(experiment, {key: one.shape for key, one in model.named_parts(model.x).items()})
    declared = CustomMethod(experiment).declare(len(model.x))
    if refusal := next(find_unmet_declarations(experiment, declared), None):
        raise BadInput(refusal.replace(name, short(name)))
    if declared.num_values and num_statistics and distorts_values(experiment):
        raise BadInput(
            f"aggregation.method = {short(name)}: the running statistics of the model must arrive exactly, "
            "but cannot be located in a message of its own shape; use codec.kind = float32 on a digital "
            "radio that erases bad packets, or a model without batch normalisation"
        )
    return with_method(experiment, declared)


class CustomMethod(Method):
    """A custom method. It sees messages in its declared shape, and the exchange sees them as vectors."""

    def __init__(self, experiment: Experiment, options: Mapping[str, object] | None = None) -> None:
        """options: in place of those of the experiment."""
        name, options = experiment.aggregation.method, options or thaw(experiment.aggregation.options)
        self._experiment, self._where = experiment, f"aggregation.method = {short(name)}"
        with creating(experiment.seed):
            own = call("aggregation.method", name, {}, options)
        if not isinstance(own, Method):
            raise BadInput(f"{self._where}: returns {type(own).__name__}; return a hearsay.Method")
        self.own, self.reads_each = own, own.reads_each
        if not hasattr(own, "tensor_shapes"):  # a method may have its own use for the name
            vars(own)["tensor_shapes"] = shapes_of(experiment)
        self.loss = nan
        self.surroundings: Surroundings | None = None
        self.evaluator: Evaluator | None = None
        self.decisions: Mapping[int, Mapping[str, float]] = {}
        self._declared: tuple[MessageSpec, tuple[int, ...]] | None = None

    def declare(self, num_values: int) -> DeclaredMethod:
        """Return its declaration for a model of so many values; raises BadInput."""
        spec, shape = self._spec(num_values)
        return DeclaredMethod(
            num_values=None if shape == (num_values,) else prod(shape),
            num_vectors=-(-prod(shape) // num_values),
            per_neighbour=bool(spec.per_neighbour),
            optional=bool(spec.optional),
            variable=bool(spec.variable),
            reads_each=bool(self.reads_each),
        )

    def state_dict(self) -> dict[str, Any]:
        """Return its state."""
        return self.own.state_dict()

    def load_state_dict(self, state: dict[str, Any]) -> None:
        """Continue from a checkpoint."""
        self.own.load_state_dict(state)

    def begin_anew(self) -> None:
        """Pass the call on."""
        self.own.begin_anew()

    def begin_round(self, x: torch.Tensor) -> None:
        """Pass the call on, and take its bias for this round."""
        self._spec(len(x))
        self.own.begin_round(x)
        bias = self.own.bias
        self.bias = None if bias is None else self._vector(x, bias, tuple(x.shape), "its bias")

    def message(self, x: torch.Tensor, step: GossipStep) -> Message:
        """Return its message as one vector, as one for each receiver, or None."""
        spec, shape = self._spec(len(x))
        message = self.own.message(x, self._informed(step))
        if _is_silence(message, spec) and spec.optional:
            return None
        flatten = self._short_vector if spec.variable else self._vector
        if not spec.per_neighbour:
            return flatten(x, message, shape, "its message")
        when = f"{self._where}: in round {step.round}, device {step.device}"
        if not isinstance(message, Mapping):
            raise BadInput(
                f"{when} returns {type(message).__name__}; with per_neighbour=True, return a dict with a "
                "tensor for each neighbour in step.shares"
            )
        if strangers := [device for device in message if device not in step.shares]:
            raise BadInput(
                f"{when} has a message for {strangers[0]!r}; its receivers in step.shares are "
                f"{', '.join(map(str, step.shares)) or 'none'}"
            )
        receivers = [device for device in step.shares if not _is_silence(message.get(device), spec)]
        if not spec.optional and (missing := step.shares.keys() - set(receivers)):
            raise BadInput(
                f"{when} has no message for device {min(missing)}; add one, or declare optional=True"
            )
        return {d: flatten(x, message[d], shape, f"its message for device {d}") for d in receivers}

    def update_(self, x: torch.Tensor, answers: Answers, step: GossipStep) -> None:
        """Let it change x."""
        _, shape = self._spec(len(x))
        answers.own = answers.own.clone().view(shape)  # it may be x, or a memory that the neighbours share
        returned = self.own.update_(x, answers, self._informed(step))
        if returned is not None and returned is not x:
            raise BadInput(
                f"{self._where}: update_ returns a value; change x in place, for example with x.copy_(new)"
            )

    def _informed(self, step: GossipStep) -> GossipStep:
        experiment = self._experiment
        if isinstance(steps := experiment.training.local_steps, tuple):  # methods compute with one number
            training = experiment.training.model_copy(update={"local_steps": steps[step.device]})
            experiment = experiment.model_copy(update={"training": training})
        return replace(
            step,
            experiment=experiment,
            loss=self.loss,
            decisions=self.decisions,
            _surroundings=self.surroundings,
            _evaluator=self.evaluator,
        )

    def _spec(self, num_values: int) -> tuple[MessageSpec, tuple[int, ...]]:
        """Return its declaration and the shape of a message; it is asked once."""
        if self._declared is None:
            spec = self.own.message_spec(num_values)
            if not isinstance(spec, MessageSpec):
                raise BadInput(
                    f"{self._where}: message_spec returns {type(spec).__name__}; return a hearsay.MessageSpec"
                )
            given = num_values if spec.shape is None else spec.shape
            shape = tuple(given) if isinstance(given, tuple | list) else (given,)
            is_valid = all(isinstance(n, Integral) and not isinstance(n, bool) and n > 0 for n in shape)
            if not is_valid or prod(map(int, shape)) > MAX_MESSAGE_VALUES:
                raise BadInput(
                    f"{self._where}: declares the shape {spec.shape!r}; expected positive whole numbers "
                    f"with a product of at most {MAX_MESSAGE_VALUES:,}, such as (2, {num_values})"
                )
            self._declared = spec, tuple(map(int, shape))
        return self._declared

    def _vector(self, x: torch.Tensor, tensor: object, shape: tuple[int, ...], what: str) -> torch.Tensor:
        """Return a tensor of this shape as a vector beside x; raises BadInput for anything else."""
        if not isinstance(tensor, torch.Tensor) or tensor.shape != shape:
            found = tuple(tensor.shape) if isinstance(tensor, torch.Tensor) else type(tensor).__name__
            hint = "" if what == "its bias" else ", or declare what it sends in message_spec"
            if hint and isinstance(tensor, torch.Tensor) and tensor.numel() < prod(shape):
                hint += ", with variable=True if lengths differ"
            raise BadInput(f"{self._where}: {what} is {found}; expected a tensor of shape {shape}{hint}")
        return tensor if tensor is x else tensor.detach().to(x).contiguous().view(-1)

    def _short_vector(
        self, x: torch.Tensor, tensor: object, shape: tuple[int, ...], what: str
    ) -> torch.Tensor:
        """Return the first values or rows of this shape as a vector beside x; raises BadInput."""
        if not isinstance(tensor, torch.Tensor):
            return self._vector(x, tensor, shape, what)
        if not tensor.numel():
            raise BadInput(f"{self._where}: {what} is empty; send a value, or declare optional=True")
        if tensor.numel() > prod(shape) or (tensor.ndim > 1 and tensor.shape[1:] != shape[1:]):
            raise BadInput(
                f"{self._where}: {what} is {tuple(tensor.shape)}; expected at most the declared {shape}, as "
                "a vector or with fewer rows; declare the longest message in message_spec"
            )
        return self._vector(x, tensor, tuple(tensor.shape), what)


def _is_silence(message: object, spec: MessageSpec) -> bool:
    return message is None or (spec.variable and isinstance(message, torch.Tensor) and not message.numel())
