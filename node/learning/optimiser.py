"""The optimiser of a device: any of torch or of the user, with its parameter groups and its state."""

from collections.abc import Callable, Mapping
from typing import Any

import torch

from node.learning.fused import FusedOptimiser
from node.learning.model.flat_model import FlatModel
from protocol.components.loader import call, load, short
from protocol.components.signature import signature
from protocol.errors import BadInput
from protocol.experiment.base.custom_component import is_custom, thaw
from protocol.experiment.base.reserved_keys import OPTIMISER_SETTINGS
from protocol.experiment.sections.learning import Training


class Optimiser:
    """Takes local steps in place; its momentum and moment estimates never leave the device."""

    def __init__(self, model: FlatModel, training: Training) -> None:
        self._model = model
        self._training = training
        self.inner = _create(model, training)
        self._rates = [None if g.get("lr") is None else float(g["lr"]) for g in self.inner.param_groups]
        closure = signature(self.inner.step).parameters.get("closure")
        is_of_torch = type(self.inner).__module__.startswith("torch.")
        self._wants_closure = closure is not None and (closure.default is closure.empty or not is_of_torch)
        self._may_refuse_closure = closure is not None and closure.default is None

    def zero_grad(self) -> None:
        """Forget the gradients."""
        self.inner.zero_grad()

    def forget(self) -> None:
        """Forget momentum and moment estimates."""
        self.inner.state.clear()

    def restart(self) -> None:
        """Recreate the optimiser. `forget` would miss what a custom one keeps outside its `state`."""
        self.inner = _create(self._model, self._training)

    def scale_rates(self, factor: float) -> None:
        """Set the learning rate of each parameter group to a multiple of its first one."""
        for group, rate in zip(self.inner.param_groups, self._rates, strict=False):
            if rate is not None:
                group["lr"] = rate * factor

    def step(self, gradient: Callable[[], torch.Tensor]) -> tuple[torch.Tensor, int]:
        """Take a step; return the loss before it, and the number of gradients that it took.

        gradient: sets the gradients of a batch, and returns its loss. Some optimisers expect them before the
        step (SAM), and others begin by asking for them (L-BFGS); these get the ones that are there.
        """
        losses = [gradient()]
        if not self._wants_closure:
            self.inner.step()
            return losses[0], 1
        start = [self._model.trained_parameters.clone()]

        def closure() -> torch.Tensor:
            self._may_refuse_closure = False
            has_gradients = any(p.grad is not None for g in self.inner.param_groups for p in g["params"])
            is_unmoved = start and torch.equal(start.pop(), self._model.trained_parameters)
            if not (is_unmoved and has_gradients):
                with torch.enable_grad():
                    losses.append(gradient())
            return losses[-1]

        try:
            self.inner.step(closure=closure)  # type: ignore[arg-type,call-arg]
        except AssertionError, RuntimeError, TypeError, ValueError:
            if not self._may_refuse_closure:
                raise
            # As by `assert closure is None`: only torch's signature has put the parameter there.
            self._wants_closure = False
            self.inner.step()
        self._may_refuse_closure = False
        return losses[0], len(losses)

    def state_dict(self) -> dict[str, Any]:
        """Return torch's state, and the numbers that an optimiser keeps beside it, such as `self.steps`."""
        numbers = {name: value for name, value in vars(self.inner).items() if isinstance(value, int | float)}
        return {"optimiser": self.inner.state_dict(), "optimiser_numbers": numbers}

    def load_state_dict(self, state: Mapping[str, Any]) -> None:
        """Continue from a checkpoint."""
        saved = state["optimiser"]
        vars(self.inner).update(state.get("optimiser_numbers", {}))
        if type(self.inner).load_state_dict is not torch.optim.Optimizer.load_state_dict:
            self.inner.load_state_dict(saved)
            return
        # torch would turn all tensors into floats, and garble strings and arrays.
        groups = self.inner.param_groups
        self.inner.load_state_dict(saved | {"state": {}})
        # An optimiser that wraps another one, as SAM does, shares these objects with it.
        for group, loaded in zip(groups, self.inner.param_groups, strict=True):
            group.update(loaded)
        self.inner.param_groups = groups
        parameters = dict(enumerate(p for group in self.inner.param_groups for p in group["params"]))
        self.inner.state.update({parameters.get(key, key): kept for key, kept in saved["state"].items()})


def _create(model: FlatModel, training: Training) -> torch.optim.Optimizer | FusedOptimiser:
    if is_custom(training.optimiser):
        return custom_optimiser(training.optimiser, model, training)
    return FusedOptimiser(model.module.parameters(), training)


def custom_optimiser(name: str, model: FlatModel, training: Training) -> torch.optim.Optimizer:
    """Create the optimiser of a user's function from its options and the settings that it names."""
    options = thaw(training.options)
    settings = {key: getattr(training, key) for key in OPTIMISER_SETTINGS if key not in options}
    # Release 0.6 began to pass this setting. In a function that is older, it is an option with a default.
    precision = signature(load("training.optimiser", name)).parameters.get("precision")
    if precision and precision.default is not precision.empty and training.precision == "float32":
        settings.pop("precision", None)
    given = {"parameters": model.module.parameters(), **settings}
    optimiser = call("training.optimiser", name, given, options)
    if not isinstance(optimiser, torch.optim.Optimizer):
        alone = " alone: training.schedule takes the place of a scheduler" * isinstance(
            optimiser, tuple | list | dict
        )
        raise BadInput(
            f"training.optimiser = {short(name)}: returns {type(optimiser).__name__}; return a "
            f"torch.optim.Optimizer{alone}"
        )
    return optimiser
