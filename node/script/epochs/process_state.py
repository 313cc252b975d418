"""The part of an epoch's state that belongs to one process: optimisers, generators and the user's objects."""

import random
import warnings
from collections.abc import Sequence
from contextlib import suppress
from typing import Any, TypeGuard

import numpy as np
import torch
from torch.optim.lr_scheduler import LRScheduler, ReduceLROnPlateau

from node.host.checkpoint import State, forms_of
from node.learning.global_state.seeded import generator_states, set_generator_states
from node.script.joining import JoinArguments
from node.script.model import as_module
from node.script.optimisers import unwrap, with_wrappers
from protocol.errors import BadInput, RunError
from protocol.host.notes import warn


class ProcessState:
    """Reads and restores what a loop depends on apart from the peer and the model's values."""

    def __init__(self, arguments: JoinArguments, objects: Sequence[object]) -> None:
        """Raise BadInput for an object that cannot be restored."""
        self._module = as_module(arguments.model)
        self.processor = next(self._module.parameters()).device
        optimisers = with_wrappers(arguments.optimiser)
        # A stored copy of the joined model would replace the one that a device gets when it rejoins.
        self._given = [one for one in objects if not self._is_joined(one, optimisers)]
        self._objects = [*(one for one in optimisers if hasattr(one, "load_state_dict")), *self._given]
        self._first_steps = {one: one.last_epoch for one in self._given if _counts_steps(one)}
        self._num_epochs = 0
        """The epochs that the schedulers have seen."""
        self.read()
        has_schedule = any("initial_lr" in one.param_groups[0] for one in unwrap(arguments.optimiser))
        if has_schedule and not any(_may_be_scheduler(one) for one in self._given):
            warn("peer.epochs: the optimiser has a scheduler, which a resume would restart; pass it, too")

    def _is_joined(self, one: object, optimisers: Sequence[object]) -> bool:
        if isinstance(one, torch.nn.Module):
            return as_module(one) in set(self._module.modules())
        return any(one is optimiser for optimiser in optimisers)

    def includes(self, optimiser: object) -> bool:
        """Say whether the state of an optimiser is stored."""
        return any(optimiser in (one, getattr(one, "optimizer", None)) for one in self._stateful)

    @property
    def _stateful(self) -> list[Any]:
        return [one for one in self._objects if hasattr(one, "load_state_dict")]

    def read(self) -> State:
        """Return the present state, without copying its tensors; raises BadInput."""
        generators = generator_states() | {"torch": torch.get_rng_state()}
        if self.processor.type != "cpu":
            generators["accelerator"] = torch.get_device_module(self.processor).get_rng_state(self.processor)
        return {
            "types": [type(one).__name__ for one in self._objects],
            "objects": [_checked_state_of(one) for one in self._objects],
            "num_epochs": self._num_epochs,
            "training": [layer.training for layer in self._module.modules()],
            "requires_grad": [one.requires_grad for one in self._module.parameters()],
            "generators": generators,
        }

    def restore(self, state: State) -> None:
        """Continue from such a state, apart from the global generators; raises BadInput."""
        if (types := [type(one).__name__ for one in self._objects]) != state["types"]:
            raise BadInput(
                f"peer.epochs: the run has stored {', '.join(state['types']) or 'no objects'}, and the "
                f"script has {', '.join(types) or 'none'}; pass the same optimisers and objects as before"
            )
        for one, saved in zip(self._objects, state["objects"], strict=True):
            try:
                _restore(one, saved)
            except (ValueError, KeyError, RuntimeError) as error:
                raise BadInput(
                    f"peer.epochs: the {type(one).__name__} cannot load its stored state "
                    f"({' '.join(str(error).split())[:200]}); create it as it was when the run stopped"
                ) from error
        for layer, is_training in zip(self._module.modules(), state["training"], strict=False):
            layer.training = is_training
        for parameter, is_trained in zip(self._module.parameters(), state["requires_grad"], strict=False):
            parameter.requires_grad_(is_trained)
        self._num_epochs = state["num_epochs"]

    def restore_generators(self, state: State) -> None:
        """Set the global random generators, after all else that may draw from them."""
        generators = state["generators"]
        set_generator_states(generators)
        if "accelerator" in generators and self.processor.type != "cpu":
            torch.get_device_module(self.processor).set_rng_state(generators["accelerator"], self.processor)

    def count_epoch(self) -> None:
        """Note that the script has trained an epoch."""
        self._num_epochs += 1

    def advance_to(self, epoch: int) -> None:
        """Give the schedulers the steps of missed epochs, once an epoch has shown how many that are."""
        if not 0 < self._num_epochs < epoch:
            return
        with warnings.catch_warnings(action="ignore"):  # of steps without the optimiser's
            for scheduler, first in self._first_steps.items():
                per_epoch = (scheduler.last_epoch - first) / self._num_epochs
                with suppress(ValueError):  # OneCycleLR has reached its end
                    for _ in range(round(per_epoch * (epoch - self._num_epochs))):
                        scheduler.step()
        self._num_epochs = epoch

    def warn_of_missed_epochs(self, epoch: int) -> None:
        """Name the objects that stay behind if the loop continues with a later epoch than their own."""
        behind = [one for one in self._given if not (_counts_steps(one) or _is_generator(one))]
        if behind and self._num_epochs < epoch:
            names = ", ".join(dict.fromkeys(type(one).__name__ for one in behind))
            warn(f"peer.epochs: a device has missed epochs, and these objects lack their effect: {names}")


def _counts_steps(one: object) -> TypeGuard[LRScheduler]:
    return isinstance(one, LRScheduler) and not isinstance(one, ReduceLROnPlateau)


def _may_be_scheduler(one: object) -> bool:
    return hasattr(one, "optimizer") or hasattr(one, "scheduler")


def _is_generator(one: object) -> bool:
    return isinstance(one, torch.Generator | np.random.Generator | np.random.RandomState | random.Random)


def _checked_state_of(one: object) -> object:
    try:
        state = _state_of(one)
        forms_of({"": state})
    except (RunError, RuntimeError, TypeError) as error:
        reason = str(error).partition(";")[0]
        raise BadInput(
            f"peer.epochs: cannot store the {type(one).__name__} ({reason}); keep only tensors, arrays and "
            "plain values in it, such as a copy of a state_dict()"
        ) from error
    return state


def _state_of(one: Any) -> object:  # noqa: ANN401
    match one:
        case torch.Generator():
            return one.get_state()
        case np.random.Generator():
            return one.bit_generator.state
        case np.random.RandomState():
            return one.get_state()
        case random.Random():
            return one.getstate()
        case dict() | list() | torch.Tensor():
            return one
    if hasattr(one, "state_dict") and hasattr(one, "load_state_dict"):
        return one.state_dict()
    advice = "pass objects with state_dict and load_state_dict, generators, or a dict of values"
    if isinstance(one, torch.utils.data.DataLoader):
        advice = "leave it out, and pass only its generator, if it has one"
    raise BadInput(f"peer.epochs: cannot restore an object of type {type(one).__name__}; {advice}")


def _restore(one: Any, saved: Any) -> None:  # noqa: ANN401
    match one:
        case torch.Generator() | np.random.RandomState():
            one.set_state(saved)
        case np.random.Generator():
            one.bit_generator.state = saved
        case random.Random():
            one.setstate(saved)
        case dict():
            one.clear()
            one.update(saved)
        case list():
            one[:] = saved
        case torch.Tensor():
            one.detach().copy_(saved)
        case _:
            one.load_state_dict(saved)
