"""Follows the local steps that a script takes between two exchanges."""

from collections.abc import Sequence
from math import isfinite

import torch

from node.averager import Averager
from node.host.checkpoint import State
from node.learning.training import Trained, processor_clock
from node.learning.update_weights import averages_exactly, scale_update_
from node.records.outputs import LocalUpdate
from node.script.checks.checks import Checks
from node.script.costs import StepCosts
from node.script.model import ScriptModel
from node.script.optimisers import BiasHook
from protocol.experiment.experiment import Experiment

MAX_SKIPPED = 20
"""Successive losses that may be infinite or NaN while the parameters stay finite; more are a divergence."""


class LocalSteps:
    """Turns the steps of a script into the update of a round, as `Agent.train` does with its own steps."""

    def __init__(
        self,
        experiment: Experiment,
        averager: Averager,
        model: ScriptModel,
        checks: Checks,
        *,
        hook: BiasHook,
        costs: StepCosts,
        weight: float,
    ) -> None:
        """Follow a device whose updates are scaled by `weight`, as in `Trainer.local_sgd`."""
        self._experiment = experiment
        self._averager = averager
        self._model = model
        self._checks = checks
        self._hook = hook
        self._costs = costs
        self._weight = weight
        self._needs_start = weight != 1 or _depends_on_start(experiment)
        self._own_start: torch.Tensor | None = None
        self._clock = processor_clock(experiment.device.compute)
        self._began_s = 0.0
        self.per_round = experiment.training.nominal_local_steps
        self.number = 0
        """The calls of `peer.step` in this round."""
        self._num_samples = 0
        self.losses: list[torch.Tensor | float] = []
        self.num_not_finite = 0
        """The number of successive losses, up to the last one, that were infinite or NaN."""

    def begin_round(self) -> None:
        """Prepare the steps of a round that the averager has begun."""
        self.number = 0
        self._num_samples = 0
        self.losses = []
        self.keep_start()
        self.prepare_optimisers()
        self._costs.listen()
        self._began_s = self._clock()

    def keep_start(self) -> None:
        """Take the present model for the start of the round."""
        self._own_start = None  # frees the old copy first
        if self._needs_start and self._averager.start is None:
            self._own_start = self._model.x.clone()

    def prepare_optimisers(self) -> None:
        """Give the optimisers the bias for the remaining steps of the round."""
        self._hook.begin_round(self._averager.bias, self.number)

    def add(self, loss: torch.Tensor | float | None, num_samples: int | None) -> None:
        """Count a call of `peer.step`."""
        self.number += 1
        if num_samples is None:
            num_samples = self._experiment.training.batch_size
        self._num_samples += num_samples
        self._costs.step(num_samples)
        if loss is not None:
            self.losses.append(loss.detach() if isinstance(loss, torch.Tensor) else loss)
            if self.number == 1:
                self._checks.classifier.inspect(loss)
        self._checks.step(ends_round=self.number >= self.per_round)

    def summarise(self) -> Trained | None:
        """Stop measuring, and return the loss and the cost of the steps; None if there were none."""
        processor_s = max(0.0, self._clock() - self._began_s)
        cycles = self._costs.end_round()
        if not self.number:
            return None
        return Trained(self.mean_loss(self.losses), self._num_samples, processor_s, self.number, cycles)

    def finish_(self, trained: Trained | None) -> LocalUpdate:
        """Leave the weighted update in x, and charge the simulated time and energy of the steps."""
        averager = self._averager
        model = self._model
        model.gather_(trained=trained is not None)
        self._checks.before_exchange()
        if self._weight != 1 and self._start is not None:
            statistics = self._weight if averages_exactly(self._experiment) else 1.0
            scale_update_(model, self._start, parameters=self._weight, statistics=statistics)
        if averager.scaffold:
            averager.scaffold.share = self.number / self.per_round
        learned = LocalUpdate(trained, None, model.is_finite)
        averager.watch.lap("train")
        averager.radio.compute(trained)
        return learned

    def mean_loss(self, given: Sequence[torch.Tensor | float]) -> float | None:
        """Return the mean without steps that a GradScaler skips; a divergence shows in the parameters."""
        losses = []
        for loss in map(float, given):  # only now, since reading waits for the GPU
            self.num_not_finite = 0 if isfinite(loss) else self.num_not_finite + 1
            if not 0 < self.num_not_finite <= MAX_SKIPPED:
                losses.append(loss)
        self._checks.classifier.add_round(losses)
        return sum(losses) / len(losses) if losses else None

    def state_dict(self) -> State:
        """Return the steps of this round so far, and the model before and after them."""
        return {
            "steps": [self.number, self._num_samples, [float(loss) for loss in self.losses]],
            "x": self._model.x,
            "start": self._start,
            "costs": self._costs.state_dict(),
        }

    def load_state_dict(self, state: State) -> None:
        """Continue from such a state, once its round has begun again."""
        self._model.x.copy_(state["x"])
        self._model.scatter_()
        self._checks.restart()
        self.number, self._num_samples, self.losses = state["steps"]
        self._costs.load_state_dict(state.get("costs", {}))
        self.prepare_optimisers()
        self._began_s = self._clock()

    def stop(self) -> None:
        """Remove all hooks from the script's optimisers and from torch."""
        self._costs.stop()
        self._hook.remove()
        self._checks.remove()

    @property
    def _start(self) -> torch.Tensor | None:
        """The model at the start of the round, if more than the exchange at its end depends on it."""
        return self._averager.start if self._own_start is None else self._own_start


def _depends_on_start(experiment: Experiment) -> bool:
    """Return whether a round that is resumed needs the model from before its local steps."""
    aggregation = experiment.aggregation
    if aggregation.kind == "server" or experiment.policy.is_active:
        return True
    if experiment.correction not in ("none", "exact_diffusion"):
        return True
    only_mixes = aggregation.kind == "gossip" and aggregation.method == "mixing" and not experiment.attack
    return not (only_mixes or experiment.has_plain_messages)
