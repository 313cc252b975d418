"""Scores parameters for a custom method (`GossipStep.evaluate`), and charges that within the budgets."""

from dataclasses import dataclass
from math import ceil, inf, nan
from numbers import Integral

import torch

from node.learning.training import FORWARDS_PER_STEP, Trainer
from node.rounds.averager import Averager
from protocol.errors import BadInput
from protocol.host.notes import warn
from protocol.theory.caps import Budget


@dataclass(kw_only=True)
class MethodEvaluation:
    """Computes the training losses that a custom gossip method requests, and charges the device's budget.

    The number of requests is not known in advance. The cost of the most expensive round so far is therefore
    reserved, and the device leaves the run before its remaining budget falls below that reserve.
    """

    trainer: Trainer
    averager: Averager
    batch_size: int
    has_data: bool
    is_private: bool
    _round: int = -1
    _cycles: float = 0.0
    """The processor cycles of the evaluations in that round."""
    _has_warned: bool = False

    def __call__(self, parameters: torch.Tensor, round_: int, num_samples: int | None) -> float:
        """Return the loss of `parameters` on local data (see `GossipStep.evaluate`); raises BadInput."""
        self._check(parameters, num_samples)
        if not self.has_data:
            return nan
        radio = self.averager.radio
        num_samples = min(num_samples or self.batch_size, self.trainer.num_train)
        cycles = radio.hardware.cycles_per_sample * ceil(num_samples / FORWARDS_PER_STEP)
        self._cycles = cycles + (self._cycles if round_ == self._round else 0.0)
        self._round = round_
        radio.meter.set_aside(self._cycles)
        exchange_j = max(self.averager.aggregator.max_energy_j - radio.meter.ledger.links_j, 0.0)
        reserved = Budget(energy_j=exchange_j, air_s=0.0)
        if not radio.meter.ledger.links_j:  # the exchange of this round is still to come
            reserved = self.averager.planner.exchange_reserve(exchange_j)
        if not radio.meter.can_compute(cycles, reserved):
            if not self._has_warned:
                warn(f"step.evaluate returned infinity in round {round_}, since the budget could not pay")
            self._has_warned = True
            return inf
        loss, cost = self.trainer.training_loss(parameters.detach(), round_, int(num_samples))
        radio.compute(cost)
        radio.reserve(exchange_j)  # less energy is left for waiting
        return loss

    def _check(self, parameters: object, num_samples: object) -> None:
        if self.is_private:
            raise BadInput(
                "step.evaluate: its losses have no noise, so epsilon would not cover them; remove the call, "
                "or leave out [privacy]"
            )
        if not self.trainer.num_train:
            raise BadInput("step.evaluate: needs stored samples, and the task makes its own batches")
        shape = tuple(self.averager.model.x.shape)
        if not isinstance(parameters, torch.Tensor) or parameters.shape != shape:
            found = (
                tuple(parameters.shape) if isinstance(parameters, torch.Tensor) else type(parameters).__name__
            )
            raise BadInput(f"step.evaluate: gets {found}; expected a parameter vector of shape {shape}")
        if num_samples is not None and not (isinstance(num_samples, Integral) and int(num_samples) > 0):
            raise BadInput(f"step.evaluate: num_samples = {num_samples!r}; expected a positive whole number")
