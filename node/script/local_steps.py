"""Follows the local steps that a script takes between two exchanges."""

from collections.abc import Sequence
from math import isfinite

import torch

from node.host.checkpoint import State
from node.learning.training import Trained, processor_clock
from node.learning.update_weights import averages_exactly, scale_update_
from node.records.outputs import LocalUpdate
from node.rounds.averager import Averager
from node.rounds.planner import LocalWork
from node.script.checks.checks import Checks
from node.script.costs import StepCosts
from node.script.model import ScriptModel
from node.script.optimisers import BiasHook
from node.script.plain_torch import plain_torch
from node.script.rest import Rest
from protocol.experiment.experiment import Experiment

MAX_SKIPPED = 20
"""Successive losses that may be infinite or NaN while the parameters stay finite; more are a divergence."""
MAX_COPY_BYTES = 2**30
"""The largest model that is copied in each round only to undo its steps; a GPU may have no room for more."""


class LocalSteps:
    """Turns the steps of a script into the update of a round, as `LocalTraining` does with its own steps.

    A round has `training.local_steps` calls of `peer.step` on every device. Only the first
    `LocalWork.num_steps` of them count, and the script rests during the others. A device that runs out of
    time skips some of the calls.
    """

    def __init__(
        self,
        experiment: Experiment,
        averager: Averager,
        model: ScriptModel,
        checks: Checks,
        *,
        hook: BiasHook,
        rest: Rest,
        costs: StepCosts,
        weight: float,
        may_drop: bool = False,
    ) -> None:
        """Follow a device whose updates are scaled by `weight`, as in `Trainer.local_sgd`.

        may_drop: whether `drop_` may be called.
        """
        self._experiment = experiment
        self._averager = averager
        self._model = model
        self._checks = checks
        self._hook = hook
        self._rest = rest
        self._work = LocalWork(rests=False, num_steps=0, num_skipped_steps=0)
        self._trained_x: torch.Tensor | None = None
        """The model after the last step that counts, if the script rests for a part of the round."""
        self._costs = costs
        self._timer = averager.timer
        self._weight = weight
        undoes = may_drop and model.x.nbytes <= MAX_COPY_BYTES
        self._needs_start = weight != 1 or _depends_on_start(experiment) or undoes
        self._planned: LocalWork | None = None
        """The work that `drop_` has replaced by a rest."""
        self._own_start: torch.Tensor | None = None
        self._clock = processor_clock(experiment.device.compute)
        self._began_s = 0.0
        self._rest_began_s = 0.0
        self.per_round = experiment.training.nominal_local_steps
        self.number = 0
        """The calls of `peer.step` in this round."""
        self.num_skipped = 0
        """The steps of this round that the script has left out."""
        self._num_samples = 0
        self.losses: list[torch.Tensor | float] = []
        self.num_not_finite = 0
        """The number of successive losses, up to the last one, that were infinite or NaN."""

    @property
    def trains(self) -> bool:
        """Whether the next step counts."""
        return not self._rest.is_on

    @property
    def position(self) -> int:
        """The steps of this round that were taken or skipped."""
        return self.number + self.num_skipped

    @property
    def is_last_step_due(self) -> bool:
        """Whether `training.local_wall_s` leaves time for only one more step."""
        return self._timer is not None and self._timer.is_last_step_due

    def interrupt(self) -> None:
        """Note that other work comes before the next step, and does not count as its time."""
        if self._timer:
            self._timer.interrupt()

    @property
    def num_counted(self) -> int:
        """The steps of this round that count."""
        return self.number if self.trains else min(self.number, self._work.num_steps)

    def begin_round(self, work: LocalWork) -> None:
        """Prepare the steps of a round that the averager has begun."""
        self._reset()
        self.set_work(work)
        self.prepare_steps()
        if self._timer:
            self._timer.begin_round()
        self._began_s = self._clock()

    def begin_early(self, bias: torch.Tensor | None) -> None:
        """Prepare steps that precede the averager's beginning of their round, with the bias of the last."""
        self._reset()
        self.use_bias(bias)
        self._costs.listen()
        self._began_s = self._clock()

    def set_work(self, work: LocalWork) -> None:
        """Note that the averager has begun the round, from the model in x."""
        self._work = work
        self._planned = None
        self.keep_start()

    def drop_(self) -> None:
        """Undo the steps of this round, and let the script rest until `take_up` or the next round."""
        model = self._model
        model.gather_(trained=False)
        if self.start is None:
            self._own_start = model.x.clone()
        assert self.start is not None
        model.revert_(self.start, trained=False)
        model.scatter_()
        self._checks.restart()
        self._reset()
        self._planned = self._planned or self._work
        self._work = LocalWork(rests=True, num_steps=0, num_skipped_steps=0)
        if self.trains:
            self.prepare_steps()
        self._trained_x = None

    def take_up(self) -> None:
        """After `drop_`, let the steps of this round count again."""
        if self._planned and not self.number:
            self.begin_round(self._planned)

    def use_bias(self, bias: torch.Tensor | None) -> None:
        """Add a vector to the gradients of the remaining steps of the round."""
        self._hook.begin_round(bias, self.number)

    def _reset(self) -> None:
        self.number = 0
        self.num_skipped = 0
        self._num_samples = 0
        self.losses = []

    def keep_start(self) -> None:
        """Take the present model for the start of the round."""
        self._own_start = None  # frees the old copy first
        if (self._needs_start or not self._work.num_steps) and self._averager.start is None:
            self._own_start = self._model.x.clone()

    def prepare_steps(self) -> None:
        """Let the script train or rest from the model in x on, for the remaining steps of the round."""
        self._trained_x = None
        if self._is_work_done:
            self._begin_rest()
            return
        if self._rest.is_on:
            self._rest.end()
        self.use_bias(self._averager.bias)
        self._costs.listen()

    @property
    def _is_work_done(self) -> bool:
        """Whether the device has less work than a whole round, and has done it."""
        return self._work.num_steps < self.per_round and self._work.num_steps <= self.number

    def _begin_rest(self) -> None:
        self._rest_began_s = self._clock()
        self._costs.pause()
        self._hook.begin_round(None)
        self._rest.begin()
        if self._work.num_steps:
            self._trained_x = self._model.x.clone()

    def add(self, loss: torch.Tensor | float | None, num_samples: int | None) -> None:
        """Record a call of `peer.step`."""
        self.number += 1
        rests = self._rest.is_on
        if rests:
            self._rest.undo_step_()
        else:
            self._count(loss, num_samples)
        if self._timer:
            self._timer.end_step(is_typical=not rests or loss is not None)
        self._checks.step(ends_round=self.position >= self.per_round, rests=rests)
        if self.number == self._work.num_steps < self.per_round:
            with plain_torch():
                self._model.gather_()
                self._begin_rest()

    def _count(self, loss: torch.Tensor | float | None, num_samples: int | None) -> None:
        if num_samples is None:
            num_samples = self._experiment.training.batch_size
        self._num_samples += num_samples
        self._costs.step(num_samples)
        if loss is not None:
            self.losses.append(loss.detach() if isinstance(loss, torch.Tensor) else loss)

    def summarise(self) -> Trained | None:
        """Stop measuring, and return the loss and the cost of the steps; None if none counts."""
        ended_s = self._clock() if self.trains else self._rest_began_s
        cycles = self._costs.end_round()
        if not (num_steps := self.num_counted):
            return None
        processor_s = max(0.0, ended_s - self._began_s)
        return Trained(self.mean_loss(self.losses), self._num_samples, processor_s, num_steps, cycles)

    def finish_(
        self, round_: int, trained: Trained | None, unscaled: torch.Tensor | None = None
    ) -> LocalUpdate:
        """Leave the weighted update in x, and charge the simulated time and energy of the steps.

        unscaled: a vector that gets the trained model before it is weighted.
        """
        averager = self._averager
        model = self._model
        model.gather_(trained=trained is not None)
        if (counted := self._counted_x) is not model.x:  # a script may also train without an optimiser
            model.revert_(counted, trained=trained is not None)
        self._checks.before_exchange()
        if unscaled is not None:
            unscaled.copy_(model.x)
        if self._weight != 1 and self.start is not None:
            statistics = self._weight if averages_exactly(self._experiment) else 1.0
            scale_update_(model, self.start, parameters=self._weight, statistics=statistics)
        if averager.scaffold:
            averager.scaffold.share = self.num_counted / self.per_round
        # The zero updates of waiting scripts take no time, so they would fill every buffer of FedBuff.
        aggregation = self._experiment.aggregation
        has_buffer = aggregation.kind == "server" and aggregation.staleness_rounds > 0
        learned = LocalUpdate(trained, None, model.is_finite, is_withheld=has_buffer and trained is None)
        averager.watch.lap("train")
        if trained:
            averager.radio.compute(trained, averager.planner.cpu_hz(round_))
        return learned

    def mean_loss(self, given: Sequence[torch.Tensor | float]) -> float | None:
        """Return the mean without steps that a GradScaler skips; a divergence shows in the parameters."""
        losses = []
        for loss in map(float, given):  # only now, since reading waits for the GPU
            self.num_not_finite = 0 if isfinite(loss) else self.num_not_finite + 1
            if not 0 < self.num_not_finite <= MAX_SKIPPED:
                losses.append(loss)
        return sum(losses) / len(losses) if losses else None

    def state_dict(self) -> State:
        """Return the steps of this round so far, and the model before and after them."""
        return {
            "steps": [self.number, self._num_samples, [float(loss) for loss in self.losses]],
            "skipped": self.num_skipped,
            "x": self._counted_x,
            "start": self.start,
            "costs": self._costs.state_dict(),
        }

    def load_state_dict(self, state: State) -> None:
        """Continue from such a state, once its round has begun again."""
        self._model.x.copy_(state["x"])
        self._model.scatter_()
        self._checks.restart()
        self.number, self._num_samples, self.losses = state["steps"]
        self.num_skipped = state.get("skipped", 0)
        self._costs.load_state_dict(state.get("costs", {}))
        self.prepare_steps()
        self._began_s = self._clock()

    def stop(self) -> None:
        """Remove all hooks from the script's optimisers and from torch."""
        self._costs.stop()
        self._hook.remove()
        self._rest.remove()
        self._checks.remove()

    @property
    def _counted_x(self) -> torch.Tensor:
        """The gathered model, without the effect of any steps during a rest."""
        if self.number == self.num_counted:
            return self._model.x
        before_rest = self.start if self._trained_x is None else self._trained_x
        assert before_rest is not None
        return before_rest

    @property
    def start(self) -> torch.Tensor | None:
        """The model at the start of the round, if more than the exchange at its end depends on it."""
        return self._averager.start if self._own_start is None else self._own_start


def _depends_on_start(experiment: Experiment) -> bool:
    """Return whether a round that is resumed needs the model from before its local steps."""
    aggregation = experiment.aggregation
    if aggregation.kind == "server" or experiment.has_decisions or experiment.overlap_steps:
        return True
    if experiment.correction not in ("none", "exact_diffusion"):
        return True
    only_mixes = aggregation.kind == "gossip" and aggregation.method == "mixing" and not experiment.attack
    return not (only_mixes or experiment.has_plain_messages)
