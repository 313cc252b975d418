"""When superframes begin: back to back, or with pauses for computing and for a duty cycle.

    | computing | superframe | computing | superframe |        a fitted grid, with one superframe in a round

Whole superframes that pass while devices compute stay in the grid, and only the rest becomes a gap. So a
device that is late waits less than a superframe and a gap, however long computing takes.
"""

from dataclasses import dataclass
from functools import cached_property, lru_cache
from math import ceil, floor
from typing import NamedTuple

import numpy as np

from protocol.arrays import Floats
from protocol.experiment.experiment import Experiment
from protocol.link.coding_cost import coding_cycles
from protocol.radio.hardware import fleet
from protocol.wire.codecs.codec import Layout

_ROUNDING = 1e-9
"""Tolerance as a share of a superframe: a moment this close to the start of a slot counts as that start."""


@dataclass(frozen=True)
class Rhythm:
    """Superframes begin `period_s` apart from `first_s` on, and `gap_s` later after every `per_cycle`."""

    period_s: float
    first_s: float = 0.0
    per_cycle: int = 1
    gap_s: float = 0.0

    @cached_property
    def cycle_s(self) -> float:
        """Time after which the pattern repeats."""
        return self.per_cycle * self.period_s + self.gap_s

    def next_s(self, ready_s: float, offset_s: float) -> float:
        """Return the first moment from ready_s on that lies offset_s after the start of a superframe."""
        first_s = self.first_s + offset_s
        if not self.gap_s:
            return first_s + max(0, ceil((ready_s - first_s) / self.period_s - _ROUNDING)) * self.period_s
        cycles, within_s = divmod(max(ready_s - first_s, 0.0), self.cycle_s)
        waits = ceil(within_s / self.period_s - _ROUNDING)
        later_s = waits * self.period_s if waits < self.per_cycle else self.cycle_s
        return first_s + cycles * self.cycle_s + later_s

    def each_next_s(self, ready_s: Floats, offsets_s: Floats) -> Floats:
        """Return `next_s` of arrays."""
        first_s = self.first_s + offsets_s
        if not self.gap_s:
            waits = np.ceil((ready_s - first_s) / self.period_s - _ROUNDING)
            starts_s: Floats = first_s + np.maximum(waits, 0.0) * self.period_s
            return starts_s
        cycles, within_s = np.divmod(np.maximum(ready_s - first_s, 0.0), self.cycle_s)
        waits = np.ceil(within_s / self.period_s - _ROUNDING)
        later_s = np.where(waits < self.per_cycle, waits * self.period_s, self.cycle_s)
        in_cycles_s: Floats = first_s + cycles * self.cycle_s + later_s
        return in_cycles_s

    def last_s(self, at_most_s: float, offset_s: float) -> float:
        """Return the last moment up to at_most_s that lies offset_s after the start of a superframe."""
        first_s = self.first_s + offset_s
        if not self.gap_s:
            return first_s + floor((at_most_s - first_s) / self.period_s + _ROUNDING) * self.period_s
        cycles, within_s = divmod(at_most_s - first_s + _ROUNDING * self.period_s, self.cycle_s)
        passed = min(floor(within_s / self.period_s), self.per_cycle - 1)
        return first_s + cycles * self.cycle_s + passed * self.period_s


class Computing(NamedTuple):
    """Planned seconds of the slowest device's work."""

    training_s: float = 0.0
    """Local steps of a round."""
    coding_s: float = 0.0
    """Compression before each gossip step."""

    @classmethod
    def of(cls, experiment: Experiment, layout: Layout, max_degree: int) -> "Computing":
        """Return the work of an experiment's devices."""
        cycles = coding_cycles(experiment, layout, max_degree)
        return cls(planned_compute_s(experiment), cycles / _lowest_hz(experiment) if cycles else 0.0)


@lru_cache(maxsize=8)
def training_s(experiment: Experiment) -> tuple[float, ...]:
    """Return the simulated seconds of one round's planned local training on each device."""
    if experiment.device.compute == "wall":  # unknown, and a round must not wait for a guess
        return (0.0,) * experiment.devices
    return tuple(own.compute_air_s(own.local_step_cycles * own.local_steps) for own in fleet(experiment))


def planned_compute_s(experiment: Experiment) -> float:
    """Return the simulated seconds of one round's planned local training on the slowest device."""
    return max(training_s(experiment))


def awaited_training_s(experiment: Experiment, uplinks_s: float) -> float:
    """Return the longest local training after which all uplinks still meet a server's deadline.

    If there is none, return that of the fastest client.
    """
    each_s, deadline_s = training_s(experiment), experiment.aggregation.round_deadline_air_s
    in_time_s = [own_s for own_s in each_s if own_s + uplinks_s <= deadline_s]
    return max([min(each_s[1:], default=0.0), *in_time_s])


@lru_cache(maxsize=8)
def _lowest_hz(experiment: Experiment) -> float:
    return min(own.cpu_hz for own in fleet(experiment))


def has_room(experiment: Experiment) -> bool:
    """Say whether the grid leaves room for computing; its length must be known, and rounds synchronous."""
    return (
        (experiment.radio.grid, experiment.radio.access) == ("fitted", "tdma")
        and experiment.radio.kind != "ideal"
        and experiment.aggregation.kind != "none"
        and experiment.runtime.clock != "wall"
        and not (experiment.training.is_adaptive or experiment.has_step_policy)
        and not (experiment.aggregation.staleness_rounds or experiment.overlap_steps)
        and (experiment.device.frequency, experiment.device.compute) == ("fixed", "modelled")
    )


def needs_all_slots(experiment: Experiment) -> bool:
    """Say whether the times of slots depend on which device has which."""
    return experiment.links_change or (has_room(experiment) and len(set(training_s(experiment))) > 1)


def fitted(superframe_s: float, least_period_s: float, work: Computing, *, num_superframes: int) -> Rhythm:
    """Return the rhythm of rounds that compute and then take so many superframes; a cycle is one round."""
    period_s = max(superframe_s + work.coding_s, least_period_s)
    last_s = max(superframe_s + work.coding_s + work.training_s, period_s)
    idle, gap_s = divmod(last_s - period_s, period_s)
    return Rhythm(period_s, work.training_s + work.coding_s, num_superframes + int(idle), gap_s)


def fitted_to_any(
    superframe_s: float, least_period_s: float, work: Computing, *, most_superframes: int
) -> Rhythm:
    """Return the rhythm of rounds whose number of superframes is not known in advance.

    Any superframe may be the last of a round, so each is followed by a pause. That only pays if all pauses of
    a round together are shorter than the one superframe that they save.
    """
    whole_s = work.training_s + work.coding_s
    pause_s = next((s for s in (whole_s, work.coding_s) if most_superframes * s <= superframe_s), 0.0)
    return Rhythm(max(superframe_s + pause_s, least_period_s), whole_s)
