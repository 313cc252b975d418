"""The part of an epoch's state that belongs to one process: optimisers, generators and the user's objects."""

import warnings
from collections.abc import Iterable, Sequence
from contextlib import suppress

import torch
from torch.optim.lr_scheduler import ChainedScheduler, LRScheduler, ReduceLROnPlateau

from node.host.checkpoint import State
from node.learning.global_state.generators import GENERATORS
from node.learning.global_state.seeded import generator_states, set_generator_states
from node.script.epochs.objects import Objects, is_stateful
from node.script.joining import JoinArguments
from node.script.model import as_module
from node.script.optimisers import unwrap, with_wrappers
from protocol.host.notes import warn


class ProcessState:
    """Reads and restores what a loop depends on apart from the peer and the model's values."""

    def __init__(self, arguments: JoinArguments, objects: Sequence[object]) -> None:
        """Raise BadInput for an object that cannot be restored."""
        self._module = as_module(arguments.model)
        self.processor = next(self._module.parameters()).device
        self._optimisers = [one for one in with_wrappers(arguments.optimiser) if is_stateful(one)]
        self.objects = Objects([*self._optimisers, *objects], self._module)
        self._grouped = [one for one in self.objects.all if isinstance(one, torch.optim.Optimizer)]
        schedulers = [one for one in self.objects.all if isinstance(one, LRScheduler)]
        self._first_steps = {
            one: _steps_of(one) for one in schedulers if not isinstance(one, ReduceLROnPlateau)
        }
        self._others = [one for one in self.objects.all if all(one is not it for it in self._optimisers)]
        self._num_epochs = 0
        """The epochs that the schedulers have seen."""
        self.read()
        has_schedule = any("initial_lr" in one.param_groups[0] for one in unwrap(arguments.optimiser))
        if has_schedule and not any(map(_may_be_scheduler, self._others)):
            warn("peer.epochs: the optimiser has a scheduler, which a resume would restart; pass it, too")

    def warn_of_others(self, optimisers: Iterable[object]) -> None:
        """Name those of some optimisers whose state is not stored."""
        stored = set(map(id, self.objects.all))
        for optimiser in optimisers:
            if id(optimiser) not in stored:
                warn(
                    f"peer.epochs: a resume would lose the state of {type(optimiser).__name__}; pass it, too"
                )

    def read(self) -> State:
        """Return the present state, without copying its tensors; raises BadInput."""
        generators = generator_states() | {"torch": torch.get_rng_state()}
        if self.processor.type != "cpu":
            generators["accelerator"] = torch.get_device_module(self.processor).get_rng_state(self.processor)
        numbers = {one: number for number, one in enumerate(self._module.parameters())}
        return {
            **self.objects.read(),
            "groups": [
                [[numbers.get(one) for one in group["params"]] for group in optimiser.param_groups]
                for optimiser in self._grouped
            ],
            "num_epochs": self._num_epochs,
            "training": [layer.training for layer in self._module.modules()],
            "requires_grad": [one.requires_grad for one in self._module.parameters()],
            "generators": generators,
            "on_processor": torch.zeros(1, device=self.processor),  # or host tensors would be read onto a GPU
        }

    def restore(self, state: State) -> None:
        """Continue from such a state, apart from the global generators; raises BadInput."""
        self._add_missing_groups(state.get("groups", ()))  # release 0.9 did not store them
        self.objects.restore(state)
        for layer, is_training in zip(self._module.modules(), state["training"], strict=False):
            layer.training = is_training
        for parameter, is_trained in zip(self._module.parameters(), state["requires_grad"], strict=False):
            parameter.requires_grad_(is_trained)
        self._num_epochs = state["num_epochs"]

    def _add_missing_groups(self, stored: Sequence[list[list[int]]]) -> None:
        """Add the groups of the model's parameters that an epoch has added; the state has their options."""
        parameters = dict(enumerate(self._module.parameters()))
        for optimiser, groups in zip(self._grouped, stored, strict=False):
            for numbers in groups[len(optimiser.param_groups) :]:
                if parameters.keys() >= set(numbers):
                    # add_param_group would refuse these if the other groups have named parameters.
                    optimiser.param_groups.append({"params": [parameters[number] for number in numbers]})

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
        # All are counted first, since a chained scheduler also steps its parts.
        per_epoch = {
            one: (_steps_of(one) - first) / self._num_epochs for one, first in self._first_steps.items()
        }
        with warnings.catch_warnings(action="ignore"):  # of steps without the optimiser's
            for scheduler, first in self._first_steps.items():
                with suppress(ValueError):  # OneCycleLR has reached its end
                    for _ in range(first + round(per_epoch[scheduler] * epoch) - _steps_of(scheduler)):
                        scheduler.step()
        self._num_epochs = epoch

    def warn_of_missed_epochs(self, epoch: int) -> None:
        """Name the objects that stay behind if the loop continues with a later epoch than their own."""
        advanced = set(map(id, self._first_steps)) if self._num_epochs else set()
        given = self.objects.given[len(self._optimisers) :]
        names = [
            type(one).__name__ for one in given if not (id(one) in advanced or isinstance(one, GENERATORS))
        ]
        if names and self._num_epochs < epoch:
            warn(
                "peer.epochs: these objects of a restarted script were not advanced over its missed epochs: "
                + ", ".join(dict.fromkeys(names))
            )


def _steps_of(scheduler: LRScheduler) -> int:
    return (
        _steps_of(scheduler._schedulers[0])
        if isinstance(scheduler, ChainedScheduler)
        else scheduler.last_epoch
    )


def _may_be_scheduler(one: object) -> bool:
    return hasattr(one, "optimizer") or hasattr(one, "scheduler")
