"""What really happens on the devices, observed in their models and not in their reports.

The first values of each model are tracers, which start at 0 and are not trained. A device raises one of them
when it trains, and another one for each round. Only mixing can carry them into the models of other devices.
"""

from dataclasses import dataclass, field
from math import ceil, inf

import numpy as np

from node.aggregation.collective.calls import Collective, Meeting
from node.learning.step_timer import StepTimer
from node.rounds.averager import Averager
from node.rounds.create import create_averager
from node.rounds.features.outage_watch import is_cut_off
from tests.simulation.kernel import Process, running

HEARTBEAT_S = 0.25
"""The longest time in which a slow device makes no progress."""
_begin_round, _end_round, _end = Averager.begin_round, Averager.end_round, Averager.end
_call = Collective.call
_end_step = StepTimer.end_step


@dataclass
class Round:
    """One round of one device."""

    ended_s: float
    newest: np.ndarray
    """For each device: its newest round that has reached this model; -1 if none has."""
    has_mixed: bool
    """Whether something new of another device has arrived."""
    drift: np.ndarray
    """What mixing and corrections have added to the model; balanced ones sum to zero over the devices."""
    num_steps: int
    began_alone: bool
    """Whether the device had waited in vain for its neighbours when the round began."""


@dataclass
class Life:
    """One device in one process."""

    device: int
    process: Process
    averager: Averager
    began_s: float
    rounds: dict[int, Round] = field(default_factory=dict)
    calls: dict = field(default_factory=dict)
    """Position of a collective call -> its mean, and the model if it was an exact average."""
    model: np.ndarray | None = None
    """After its newest round."""
    began_with: np.ndarray | None = None
    """As `Round.newest`, before its first round."""
    ended_s: float = inf
    has_finished: bool = False
    """Whether it has a model of the last round; a neighbour or a checkpoint may have provided that."""

    @property
    def values(self):
        return self.averager.model.x.detach().numpy()


class Truth:
    """Observes all devices, and gives their local steps a duration."""

    def __init__(self, num_devices, num_rounds, plan, on_round):
        self.lives = []
        self._num_devices, self._num_rounds = num_devices, num_rounds
        self._num_tracers = num_devices * (1 + num_rounds)
        self._plan, self._on_round = plan, on_round
        self._lives, self._before = {}, {}
        self.substitutes = {
            create_averager: self._create,
            (Averager, "begin_round"): self._begin_round,
            (Averager, "end_round"): self._end_round,
            (Averager, "end"): self._end,
            (Collective, "call"): self._call,
            (StepTimer, "end_step"): self._end_step,
        }

    def after(self, life):
        """Return the later lives of the same device."""
        return [one for one in self.lives if one.device == life.device and one.began_s > life.began_s]

    def reach(self, life):
        """Return the devices whose training is in a model."""
        return set(np.flatnonzero(life.model[: self._num_devices]).tolist())

    def newest(self, values):
        """Return for each device its newest round that has reached a model."""
        tracers = values[self._num_devices : self._num_tracers].reshape(self._num_devices, -1)
        return ((tracers != 0) * np.arange(1, self._num_rounds + 1)).max(axis=1) - 1

    def clear_tracers_(self, tensor):
        tensor.detach().numpy().reshape(-1)[: self._num_tracers] = 0

    def _create(self, control, welcome, *arguments, model, **options):
        assert len(model.x) > self._num_tracers, "raise data.num_features for so many devices and rounds"
        if not self._plan.has_scripts:  # these may have restored a model by now
            self.clear_tracers_(model.x)
        averager, thread = (
            create_averager(control, welcome, *arguments, model=model, **options),
            running.thread,
        )
        life = self._lives[id(averager)] = Life(welcome.device, thread.process, averager, thread.world.now_s)
        self.lives.append(life)
        thread.process.on_exit.append(lambda: setattr(life, "ended_s", thread.world.now_s))
        return averager

    def _begin_round(self, averager, round_):
        life = self._lives[id(averager)]
        self._on_round(round_)
        newest = self.newest(life.values)
        if not life.rounds:
            life.began_with = newest
        goes_on = _begin_round(averager, round_)
        self._before[id(averager)] = newest, life.values[: self._num_tracers].copy()
        return goes_on

    def _end_round(self, averager, round_, learned):
        life, thread = self._lives[id(averager)], running.thread
        values, random = life.values, thread.world.random
        known, values[: self._num_tracers] = self._before[id(averager)]
        values[self._num_devices + life.device * self._num_rounds + round_] += random.uniform(0.01, 0.02)
        if num_steps := learned.trained.local_steps if learned.trained else 0:
            values[life.device] += random.uniform(0.01, 0.02)
            if not averager.timer:
                self._work(averager)
        trained = values.copy()
        began_alone = is_cut_off(averager.features)
        outcome = _end_round(averager, round_, learned)
        life.model, newest = values.copy(), self.newest(values)
        life.has_finished = round_ + 1 == self._num_rounds
        known[life.device] = self._num_rounds
        drift = values - trained if averager.bias is None else averager.bias.numpy().copy()
        has_mixed = bool((newest > known).any())
        life.rounds[round_] = Round(thread.world.now_s, newest, has_mixed, drift, num_steps, began_alone)
        thread.world.note(f"device {life.device}", f"[round {round_}: has {newest.tolist()}]")
        return outcome

    def _end_step(self, timer, **options):
        """Let time pass step by step in timed rounds."""
        averager = next(life.averager for life in self.lives if life.averager.timer is timer)
        self._work(averager, share=1 / self._plan.settings["training"]["local_steps"])
        _end_step(timer, **options)

    def _work(self, averager, share=1):
        """Let the time of a round's local steps pass, or a share of it."""
        thread, slow_s = running.thread, self._plan.slow_s.get(averager.peers.device)
        duration_s = share * (slow_s or self._plan.step_s) * thread.world.random.uniform(0.8, 1.2)
        if not slow_s:
            thread.compute(duration_s)
            return
        num_parts = ceil(duration_s / HEARTBEAT_S)
        for _ in range(num_parts):
            thread.compute(duration_s / num_parts)
            averager.heartbeats.advance()

    def _call(self, collective, *arguments):
        life = next(one for one in self.lives if one.averager.collective is collective)
        position, known = collective.reducer.position, self.newest(life.values)
        life.has_finished &= not collective.experiment.has_final_average
        outcome = _call(collective, *arguments)
        if isinstance(outcome, Meeting):
            running.thread.world.note(f"device {life.device}", f"[{position}: {outcome}]")
            life.calls[position] = outcome.mean, outcome.has_averaged and life.values.tobytes()
            life.model, newest = life.values.copy(), self.newest(life.values)
            life.has_finished = position.round == self._num_rounds
            self._before[id(life.averager)] = newest, life.values[: self._num_tracers].copy()
            if last := life.rounds.get(position.round - 1):
                last.has_mixed |= bool((newest > known).any())
        return outcome

    def _end(self, averager, num_rounds, **options):
        life = self._lives[id(averager)]
        life.model, life.has_finished = life.values.copy(), num_rounds == self._num_rounds
        _end(averager, num_rounds, **options)
