"""Learning-rate schedules: the factor on `training.learning_rate` in each local step."""

from math import cos, inf, pi
from numbers import Real

import numpy as np
import torch

from protocol.components.loader import call, load, short
from protocol.components.signature import signature
from protocol.errors import BadInput
from protocol.experiment.base.custom_component import is_custom, thaw
from protocol.experiment.sections.learning import Training

LAST_RATE = 0.1
"""Factor at the end of a linear or cosine decay."""
_KEY = "training.schedule"
_FACTOR = "the factor on training.learning_rate"


class Schedule:
    """The schedule of a device, which takes num_steps local steps in num_rounds rounds."""

    def __init__(self, training: Training, *, num_steps: int, num_rounds: int = 1, device: int = 0) -> None:
        """Try a custom function once; raises BadInput."""
        self._training, self._num_steps = training, num_steps
        self._given = {"num_steps": num_steps, "num_rounds": num_rounds, "device": device}
        if is_custom(name := training.schedule):
            parameters = signature(load(_KEY, name)).parameters
            if not parameters.keys().isdisjoint(("learning_rate", "optimiser", "optimizer")):
                raise BadInput(
                    f"{_KEY} = {short(name)}: takes a learning rate or an optimiser; take step or round "
                    f"instead, and return {_FACTOR}, as for torch's LambdaLR"
                )
            self._custom_factor(0, 0)

    def factor(self, step: int, round_: int) -> float:
        """Return the factor in a local step of a round, both counted from 0 over the run; raises BadInput."""
        training, warmup = self._training, self._training.warmup_steps
        rise = (step + 1) / warmup if step < warmup else 1.0
        done = min(1.0, (step - warmup) / max(1, self._num_steps - warmup))
        match training.schedule:
            case "constant":
                return rise
            case "linear" | "cosine" if step < warmup:  # their decay begins after the warm-up
                return rise
            case "linear":
                return 1 - (1 - LAST_RATE) * done
            case "cosine":
                return LAST_RATE + (1 - LAST_RATE) * (1 + cos(pi * done)) / 2
            case "step":
                return rise * training.decay_factor ** (round_ // training.decay_rounds)
            case "inverse_time":
                return rise / (1 + round_ / training.decay_rounds)
            case _:
                return rise * self._custom_factor(step, round_)

    def _custom_factor(self, step: int, round_: int) -> float:
        name, given = self._training.schedule, {"step": step, "round": round_, **self._given}
        found = call(_KEY, name, given, thaw(self._training.options))
        if isinstance(found, torch.Tensor | np.ndarray) and found.shape == ():
            found = found.item()
        if not (isinstance(found, Real) and 0 <= float(found) < inf):
            shown = " ".join(repr(found).split())[:40]
            raise BadInput(
                f"{_KEY} = {short(name)}: returns {shown} in step {step} of round {round_}; return "
                f"{_FACTOR}, a finite number of at least 0"
            )
        return float(found)
