"""The optimisers of a user's script: what kind they are, and how a correction's bias reaches them."""

import sys
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from traceback import walk_stack
from typing import Any

import torch
from pydantic import ValidationError
from torch.optim import SGD, Optimizer

from node.learning.gradients import dense_gradient
from node.script.local_shards import local_shard
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment
from protocol.experiment.script_optimiser import ScriptOptimiser

Arguments = tuple[tuple[Any, ...], dict[str, Any]]
Split = Callable[[torch.Tensor], Iterable[tuple[torch.Tensor, torch.Tensor]]]
"""Returns each parameter with its part of a bias."""


def unwrap(given: object) -> list[Optimizer]:
    """Return the optimisers in the argument of `join`: none, one or several; raises BadInput."""
    found = []
    for one in given if isinstance(given, list | tuple) else [] if given is None else [given]:
        inner = one
        while isinstance(wrapped := getattr(inner, "optimizer", None), Optimizer) and wrapped is not inner:
            inner = wrapped  # as of Accelerate and Lightning
        if not isinstance(inner, Optimizer):
            raise BadInput(
                f"hearsay.join: the optimiser is a {type(one).__name__}; pass a torch.optim.Optimizer, a "
                f"list of them, or None"
            )
        found.append(inner)
    return found


def with_wrappers(given: object) -> list[object]:
    """Return the optimisers in the argument of `join`, and their outermost wrappers."""
    outer = given if isinstance(given, list | tuple) else [] if given is None else [given]
    return list({id(one): one for one in (*unwrap(given), *outer)}.values())


def is_empty_step(optimiser: Optimizer) -> bool:
    """Return whether this is the step by which torch's `get_state_dict` creates the optimiser's state."""
    rate = optimiser.param_groups[0].get("lr")
    if type(rate) is float and rate:  # that step has the rate 0
        return False
    return any(frame.f_code.co_name == "_init_optim_state" for frame, _ in walk_stack(sys._getframe()))


def run_after_gradients(
    action: Callable[[], None], args: tuple[Any, ...], kwargs: dict[str, Any]
) -> Arguments | None:
    """In a hook before an optimiser's step, call a function as soon as the gradients exist.

    If a closure computes them, the result has the new arguments of the step, which the hook must return.
    """
    closure: Callable[[], object] | None = args[1] if len(args) > 1 else kwargs.get("closure")
    if closure is None:
        action()
        return None

    def extended_closure() -> object:
        loss = closure()
        action()
        return loss

    return (args[0], *args[2:]), kwargs | {"closure": extended_closure}


def describe(optimisers: Sequence[Optimizer]) -> ScriptOptimiser:
    """Return what corrections need to know of a script's optimisers."""
    if len(optimisers) != 1:
        return ScriptOptimiser(unsteady=f"{len(optimisers)} optimisers")
    if type(optimisers[0]) is not SGD:
        return ScriptOptimiser(unsteady=type(optimisers[0]).__name__[:100])
    groups = optimisers[0].param_groups
    if any("initial_lr" in group for group in groups):
        return ScriptOptimiser(unsteady="a scheduler")
    if special := [key for key in ("nesterov", "dampening", "maximize") if any(g[key] for g in groups)]:
        return ScriptOptimiser(unsteady=f"SGD with {special[0]}")
    (rate, momentum), *others = {(float(group["lr"]), float(group["momentum"])) for group in groups}
    if others:
        return ScriptOptimiser(unsteady="parameter groups with different rates or momenta")
    with suppress(ValidationError):
        return ScriptOptimiser(learning_rate=rate, momentum=momentum)
    return ScriptOptimiser(unsteady=f"SGD with the rate {rate:g} and the momentum {momentum:g}")


def has_bias(experiment: Experiment) -> bool:
    """Return whether the correction or the method of an experiment may add a bias to the gradients."""
    return experiment.correction != "none" or experiment.aggregation.method != "mixing"


class BiasHook:
    """Adds the bias of a round to the gradients, before the steps of the script's optimisers.

    The bias is scaled for `num_steps` steps at the first rate, and a correction diverges if it moves a device
    much further. So later steps of a round get none, and steps at a higher rate get less.
    """

    def __init__(self, split: Split, optimisers: Sequence[Optimizer], num_steps: int) -> None:
        self._split = split
        self._num_steps = num_steps
        self._rate = None if (kind := describe(optimisers)).unsteady else kind.learning_rate
        # Not a decorator: it imports the compiler, which takes seconds unless an optimiser has done so.
        disable: Callable[[Any], Any] = torch.compiler.disable
        self._handles = [one.register_step_pre_hook(disable(self._before_step)) for one in optimisers]
        self._optimisers = optimisers
        self._bias: torch.Tensor | None = None
        self._parts: dict[torch.Tensor, torch.Tensor | None] = {}
        """The view of the bias for each parameter; None for one that is not shared."""
        self._steps_left: dict[int, int] = {}

    def begin_round(self, bias: torch.Tensor | None, steps_done: int = 0) -> None:
        """Set the vector for the gradients of a round, shaped like the model's `parameters`."""
        if bias is not self._bias:  # exact diffusion updates its bias in place
            self._bias, self._parts = bias, {}
        self._steps_left = dict.fromkeys(map(id, self._optimisers), self._num_steps - steps_done)

    def remove(self) -> None:
        """Leave the optimisers as they were."""
        for handle in self._handles:
            handle.remove()

    def _before_step(
        self, optimiser: Optimizer, args: tuple[Any, ...], kwargs: dict[str, Any]
    ) -> Arguments | None:
        if self._bias is None or self._steps_left[id(optimiser)] <= 0 or is_empty_step(optimiser):
            return None
        self._steps_left[id(optimiser)] -= 1
        return run_after_gradients(partial(self._add_bias, optimiser), args, kwargs)

    def _add_bias(self, optimiser: Optimizer) -> None:
        loss_scale = getattr(optimiser, "grad_scale", None)  # a fused step unscales the gradients itself
        for group in optimiser.param_groups:
            rate = float(group.get("lr", 0))
            factor = self._rate / rate if self._rate and rate > self._rate else 1.0
            factor *= 1.0 if loss_scale is None else float(loss_scale)
            for p in dict.fromkeys(group["params"]):  # tied weights may be listed twice
                if (part := self._part_for(local_shard(p))) is not None and p.requires_grad:
                    if (gradient := p.grad) is None or gradient.is_sparse:
                        gradient = p.grad = dense_gradient(p)
                    local_shard(gradient).add_(
                        part if part.device == p.device else part.to(p.device), alpha=factor
                    )

    def _part_for(self, p: torch.Tensor) -> torch.Tensor | None:
        if p not in self._parts:  # the bias is new, or the script has replaced a parameter
            assert self._bias is not None
            groups = (group for optimiser in self._optimisers for group in optimiser.param_groups)
            self._parts = {local_shard(one): None for group in groups for one in group["params"]}
            self._parts.update(self._split(self._bias))
        return self._parts[p]
