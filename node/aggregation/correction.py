"""Corrections after mixing: exact diffusion, and two kinds of momentum between rounds.

In a round a device trains from x to y, and mixes y with its neighbours' parameters to u. Only exact diffusion
removes the error that uneven data leave. It keeps a bias c that is added to every gradient:

    c <- c + beta (y - u) / scale        scale = eta tau / (1 - m)

eta is the learning rate, tau the number of local steps since the last exchange, m the momentum. The biases of
all devices sum to zero if every link changes both ends alike, so the mean gradient is unchanged, and a
device's own gradient plus its bias can vanish at the common minimum. With local epochs, tau differs by
device; then biases and gradients are weighted by tau, as the gradients are without a correction, unless all
devices divide by the same scale. That is the largest one, so that no device's step exceeds beta.

Source: Yuan et al., "Exact diffusion for distributed optimization and learning", IEEE Trans. Signal Process.
67(3), 2019.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping
from functools import partial
from pkgutil import resolve_name
from typing import Any

import torch

from node.host.pieces import in_pieces
from node.learning.global_state.seeded import creating
from node.learning.training import step_weights
from protocol.components.loader import call, short
from protocol.errors import BadInput
from protocol.experiment.base.custom_component import is_custom, thaw
from protocol.experiment.experiment import Experiment
from protocol.experiment.sections.aggregation import Aggregation
from protocol.experiment.sections.learning import Training
from protocol.experiment.sized import sizes_of


class Correction(ABC):
    """Base class of custom drift corrections, for `aggregation.correction`.

    A correction changes the parameters after mixing, and may add a bias to the gradients of the next round.
    It is created again when a device dies.
    """

    bias: torch.Tensor | None = None
    """A vector of shape (num_values,) that is added to every gradient, or `None`."""
    needs_start = True
    """Whether `after` reads `x`. If not, no copy of it is kept during the round."""
    _works_in_u = False
    """Whether `after` ignores `y`, and neither changes nor keeps `x`."""

    def state_dict(self) -> dict[str, Any]:
        """Return the state to checkpoint. Unless this is overridden, changed attributes are saved for you."""
        return {"bias": self.bias}

    def load_state_dict(self, state: dict[str, Any]) -> None:
        """Continue from a checkpoint.

        Args:
            state: The result of `state_dict`.
        """
        self.bias = state["bias"]

    @abstractmethod
    def after(self, x: torch.Tensor, y: torch.Tensor, u: torch.Tensor, scale: float) -> torch.Tensor:
        """Return the corrected parameters after mixing. All vectors have the shape (num_values,).

        Args:
            x: The parameters before the local steps.
            y: The parameters after the local steps.
            u: The parameters after mixing.
            scale: The learning rate times the number of local steps since the last exchange, divided by 1 -
                momentum.
        """


class ExactDiffusion(Correction):
    """Exact diffusion with step size beta."""

    needs_start = False

    def __init__(self, beta: float) -> None:
        self._beta = beta

    def after(self, x: torch.Tensor, y: torch.Tensor, u: torch.Tensor, scale: float) -> torch.Tensor:
        """Return u; the bias takes up how far mixing has moved this device. Overwrites y, and ignores x."""
        moved = y.sub_(u).mul_(self._beta / scale)
        self.bias = moved if self.bias is None else self.bias.add_(moved)
        return u

    def after_piece(self, y: torch.Tensor, u: torch.Tensor, scale: float, start: int, size: int) -> None:
        """Do the same for a piece from index start on, of vectors with size values."""
        if self.bias is None:
            self.bias = y.new_full((size,), -0.0)  # adding to it keeps even the sign of a zero
        self.bias[start : start + y.numel()].add_(y.sub_(u).mul_(self._beta / scale))


class QuasiGlobal(Correction):
    """Quasi-global momentum: of the step that local steps and mixing have made together.

        m <- beta m + (1 - beta) (x - u) / scale        bias = beta m

    Source: Lin et al., "Quasi-global momentum: accelerating decentralized deep learning on heterogeneous
    data", ICML 2021. It has one local step per round; the scale extends that to more.
    """

    def __init__(self, beta: float) -> None:
        self._beta = beta

    def after(self, x: torch.Tensor, y: torch.Tensor, u: torch.Tensor, scale: float) -> torch.Tensor:
        """Return u; the bias is all that is kept of m. Overwrites x."""
        new = x.sub_(u).mul_(self._beta * (1 - self._beta) / scale)
        self.bias = new if self.bias is None else new.add_(self.bias, alpha=self._beta)
        return u


class OuterStep(Correction):
    """A step of SGD with momentum mu, for which x - u is the gradient.

        v <- mu v + (u - x)        x <- x + rate v, or with Nesterov's form x + rate (u - x + mu v)

    Source: Douillard et al., "DiLoCo: distributed low-communication training of language models", 2023.
    """

    _works_in_u = True

    def __init__(self, momentum: float, rate: float, *, nesterov: bool) -> None:
        self._momentum, self._rate, self._nesterov = momentum, rate, nesterov
        self._velocity: torch.Tensor | None = None

    def state_dict(self) -> dict[str, Any]:
        """Return the momentum buffer for a checkpoint."""
        return {"velocity": self._velocity}

    def load_state_dict(self, state: dict[str, Any]) -> None:
        """Continue from a checkpoint."""
        self._velocity = state["velocity"]

    def add_known_step_(self, parameters: torch.Tensor) -> bool:
        """Add the part of the next step that only the velocity determines; return whether there is one."""
        if self._velocity is None:
            return False
        parameters.add_(self._velocity, alpha=self._rate * self._momentum ** (2 if self._nesterov else 1))
        return True

    def after(self, x: torch.Tensor, y: torch.Tensor, u: torch.Tensor, scale: float) -> torch.Tensor:
        """Return u, overwritten with the parameters after the outer step. Ignores y."""
        if self._velocity is None:
            self._velocity = torch.zeros_like(x)
        for start, moved, velocity in in_pieces(x, u, self._velocity):
            velocity.mul_(self._momentum).add_(moved.sub_(start))
            step = moved.add_(velocity, alpha=self._momentum) if self._nesterov else velocity
            torch.add(start, step, alpha=self._rate, out=moved)
        return u


class OuterAdam(Correction):
    """A step of Adam without bias correction, for which x - u is the gradient.

        m <- mu m + (1 - mu) (u - x)        v <- beta v + (1 - beta) (u - x)^2
        x <- x + rate m / (sqrt(v) + tau)

    Source: Reddi et al., "Adaptive federated optimization", ICLR 2021, algorithm 2 (FedAdam).
    """

    BETA, TAU = 0.99, 1e-3
    _works_in_u = True

    def __init__(self, momentum: float, rate: float) -> None:
        self._momentum, self._rate = momentum, rate
        self._moments: list[torch.Tensor] = []

    def state_dict(self) -> dict[str, Any]:
        """Return Adam's first and second moment estimates for a checkpoint."""
        return {"moments": self._moments}

    def load_state_dict(self, state: dict[str, Any]) -> None:
        """Continue from a checkpoint."""
        self._moments = list(state["moments"])

    def after(self, x: torch.Tensor, y: torch.Tensor, u: torch.Tensor, scale: float) -> torch.Tensor:
        """Return u, overwritten with the parameters after the outer step. Ignores y."""
        self._moments = self._moments or [torch.zeros_like(x), torch.full_like(x, self.TAU**2)]
        for start, moved, m, v in in_pieces(x, u, *self._moments):
            m.lerp_(moved.sub_(start), 1 - self._momentum)
            v.lerp_(moved.square_(), 1 - self.BETA)
            torch.addcdiv(start, m, v.sqrt().add_(self.TAU), value=self._rate, out=moved)
        return u


class Corrector:
    """Applies a device's correction in each round.

    When a device dies, the biases of the others no longer sum to zero, so all of them begin anew.
    """

    def __init__(self, create: Callable[[], Correction | None], scale: float) -> None:
        self._create = create
        self._correction = create()
        self._scale = scale
        self._in_pieces = False
        self._before: torch.Tensor | None = None
        self.start: torch.Tensor | None = None
        """The copy of `copy_start`, if the correction only reads it; all rounds use the same memory."""

    @property
    def correction(self) -> Correction | None:
        """The drift correction currently in use, if any; `begin_anew` replaces it with a new instance."""
        return self._correction

    def switch_to_pieces(self) -> bool:
        """Let `correct_piece_` replace `correct_` if the correction allows it; return whether it does."""
        self._in_pieces = type(self._correction) is ExactDiffusion
        return self._in_pieces

    def correct_piece_(self, y: torch.Tensor, u: torch.Tensor, start: int, size: int) -> None:
        """Take a piece of size parameters, before mixing (y, overwritten) and after it (u)."""
        assert isinstance(self._correction, ExactDiffusion)
        self._correction.after_piece(y, u, self._scale, start, size)

    def add_known_step_(self, parameters: torch.Tensor) -> bool:
        """Add the part of an outer step that needs no message; return whether the parameters have changed."""
        return isinstance(self._correction, OuterStep) and self._correction.add_known_step_(parameters)

    def begin_anew(self) -> None:
        """Forget all biases."""
        self._correction = self._create()

    def state_dict(self) -> dict[str, Any]:
        """Return the state of the drift correction, or an empty dict if there is no correction."""
        return {} if self._correction is None else self._correction.state_dict()

    def load_state_dict(self, state: dict[str, Any]) -> None:
        """Continue from a checkpoint."""
        if state and self._correction is not None:
            self._correction.load_state_dict(state)

    @property
    def bias(self) -> torch.Tensor | None:
        """The vector to add to every gradient of this round."""
        return None if self._correction is None else self._correction.bias

    def copy_start(self, x: torch.Tensor) -> None:
        """Keep the parameters `x` before the local steps, copying them only if the correction needs them."""
        if not (self._correction and self._correction.needs_start):
            self._before = x
        elif not self._correction._works_in_u:
            self._before = x.clone()
        else:
            self._before = self.start = x.clone() if self.start is None else self.start.copy_(x)

    def copy(self, x: torch.Tensor) -> torch.Tensor:
        """Return a copy of x if it is needed, else x itself."""
        return x if self._correction is None or self._in_pieces or self._correction._works_in_u else x.clone()

    def end_round_(self, u: torch.Tensor, y: torch.Tensor, *, corrects: bool) -> None:
        """Apply the drift correction to the mixed parameters `u` if `corrects`; free `copy_start`'s copy."""
        assert self._before is not None
        if corrects and self._correction is not None:
            self.correct_(u, self._before[: len(u)], y)
        self._before = None

    def correct_(self, u: torch.Tensor, x: torch.Tensor, y: torch.Tensor) -> None:
        """Correct the mixed parameters u in place; x, y: parameters before and after the local steps."""
        if self._correction is not None and not self._in_pieces:
            corrected = self._correction.after(x, y, u, self._scale)
            if corrected is not u:
                u.copy_(corrected)


def steps_scale(
    training: Training, num_samples: int, interval_rounds: float = 1.0, device: int | None = None
) -> float:
    """Return how far a constant gradient of 1 moves a device with so many samples between two exchanges."""
    num_steps = max(training.steps_per_round(num_samples, device), 1)
    if training.reset_momentum:
        return interval_rounds * training.learning_rate * step_weights(num_steps, training.momentum)
    return training.learning_rate * (interval_rounds * num_steps) / (1 - training.momentum)


def create_corrector(
    experiment: Experiment,
    beta: float,
    interval_rounds: float = 1.0,
    num_samples: int = 1,
    device: int | None = None,
) -> Corrector:
    """Return the corrector of a device; raises BadInput.

    beta: step size of exact diffusion. interval_rounds: rounds between two exchanges of a parameter, in which
    devices drift apart; without them in the scale, exact diffusion diverges. num_samples: of this device.
    """
    training, kind = experiment.training, experiment.correction
    settings = experiment.aggregation
    if settings.correction_scale == "common":
        num_samples = max(sizes_of(experiment), default=num_samples)
    scale = steps_scale(training, num_samples, interval_rounds, device)
    if kind == "none":
        return Corrector(lambda: None, scale)
    if is_custom(kind):

        def create() -> Correction:
            with creating(experiment.seed):
                return custom_correction(kind, thaw(settings.options))

        return Corrector(create, scale)
    return Corrector(partial(resolve_name(experiment.correction_spec.factory), settings, beta), scale)


def exact_diffusion(settings: Aggregation, beta: float) -> Correction:
    """Return exact diffusion with the step size that the coordinator has chosen."""
    return ExactDiffusion(beta)


def quasi_global(settings: Aggregation, beta: float) -> Correction:
    """Return quasi-global momentum."""
    return QuasiGlobal(settings.quasi_global_momentum)


def outer_optimiser(settings: Aggregation, beta: float) -> Correction:
    """Return the outer optimiser: SGD with momentum, or Adam."""
    if settings.outer_adam:
        return OuterAdam(settings.outer_momentum, settings.outer_rate)
    return OuterStep(settings.outer_momentum, settings.outer_rate, nesterov=settings.outer_nesterov)


def custom_correction(name: str, options: Mapping[str, object]) -> Correction:
    """Return the correction that the user's function creates; raises BadInput if it creates none."""
    own = call("aggregation.correction", name, {}, options)
    if not isinstance(own, Correction):
        raise BadInput(
            f"aggregation.correction = {short(name)}: returns {type(own).__name__}; return a "
            f"hearsay.Correction"
        )
    return own
