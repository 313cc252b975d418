"""Measures by how much drift slows the rounds, for `training.step_rule = "fitted"`."""

from collections.abc import Mapping
from math import isfinite
from typing import Any

import torch

from node.learning.model.flat_model import FlatModel
from node.learning.training import Trained, Trainer, step_weights
from protocol.experiment.sections.learning import Training


class SlowdownMeter:
    """One device's term of z in protocol/theory/fitted.py; the mean over the devices is z itself."""

    def __init__(self, trainer: Trainer, model: FlatModel, training: Training, weight: float) -> None:
        """weight: of this device's loss in the objective."""
        self._trainer, self._model, self._training, self._weight = trainer, model, training, weight
        self._start: tuple[torch.Tensor, float, float] | None = None
        """Parameters and loss at the start of this round, and its learning rate times tref."""
        self._last: tuple[int, float, float] | None = None
        """The last measured round, the loss at its start, and the decrease that its update predicts."""

    def state_dict(self) -> dict[str, Any]:
        """Return what the next round needs."""
        return {"last": self._last}

    def load_state_dict(self, state: Mapping[str, Any]) -> None:
        """Continue from a checkpoint."""
        self._last = state["last"]

    def begin_round(self, round_: int, mean_local_steps: float) -> tuple[float | None, Trained]:
        """Return the slowdown of the round before, if that was measured, and the cost of this call."""
        loss, took = self._trainer.probe_loss()
        training = self._training
        if training.averaging == "plain" and not training.reset_momentum and round_:
            length = training.learning_rate * mean_local_steps / (1 - training.momentum)
        else:
            length = training.learning_rate * step_weights(mean_local_steps, training.momentum)
        self._start = self._model.parameters.detach().clone(), loss, length
        if self._last is None or self._last[0] != round_ - 1:
            return None, took
        _, loss_before, predicted = self._last
        slowdown = self._weight * (loss_before - loss) / predicted
        return slowdown if isfinite(slowdown) else None, took

    def end_round(self, round_: int) -> None:
        """Measure how far the average has moved the model."""
        start, self._start = self._start, None
        if start is not None:
            before, loss, length = start
            distance_sq = float(before.sub_(self._model.parameters.detach()).square_().sum())
            self._last = (round_, loss, distance_sq / length) if distance_sq > 0 and length > 0 else None
