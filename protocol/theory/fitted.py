"""Rounds and local steps from bound B1, with its coefficients fitted to the first rounds of a run.

Without drift, a round that moves the model by d in tref local steps lowers the loss by ||d||^2 / (eta tref).
Drift shortens d, since local gradients shrink as each device approaches its own minimum. The slowdown

    z = eta tref (F(x) - F(x + d)) / ||d||^2

measures that, and is fitted as z = 1 + tref / tau_d. A round then achieves as much as tref / z steps without
drift, so the first term of B1 becomes a / (K tref) + a / (K tau_d), and its second part replaces the
worst-case terms c and h. For equal devices whose exchange costs as much as A_g steps, and whose budget buys
C, the minimum is at

    tau = sqrt(A_g tau_d),   K = C / (A_g + tau)

Derived for this project from the model of Yan and Li, arXiv 2403.20075.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from math import inf
from statistics import fmean, median_high
from typing import Any, Final, TypeAlias

from protocol.theory.caps import Budget, PlannedCosts
from protocol.theory.constants import MAX_LOCAL_STEPS

FITTED_ROUNDS: Final = 5
"""Rounds whose slowdown is measured. In later ones gradient noise dominates d, and hides the drift."""
INITIAL_DRIFT_STEPS: Final = 20.0
"""tau_d until the first measurement has arrived."""
MIN_SLOWDOWN: Final = 1.1
"""A smaller one cannot be told from noise, and would let the steps grow far beyond the measured ones."""
MAX_SLOWDOWN: Final = 10.0
MAX_OVER_MEDIAN: Final = 2.0
"""Limits the steps with which a device counts in a mean, or one on mains power would set the rounds alone."""
SPACING: Final = 1.03
"""Ratio of successive large K in a table; the bound is flat around its minimum."""

StepTable: TypeAlias = tuple[tuple[int, float], ...]
"""Pairs of K and the tref that the budgets afford in each of K rounds, in order of K."""


def step_table(budgets: Sequence[Budget], costs: Sequence[PlannedCosts], *, max_rounds: int) -> StepTable:
    """Return tref for each K at which all devices can still train, so that no device's data is left out.

    budgets, costs: one per device. A single round is always in the table.
    """
    return _table(_harmonic_mean, budgets, costs, max_rounds=max_rounds, needed=range(len(budgets)))


def plain_step_table(
    budgets: Sequence[Budget],
    costs: Sequence[PlannedCosts],
    *,
    max_rounds: int,
    are_connected: Callable[[Sequence[int]], bool] = lambda _: True,
) -> StepTable:
    """Return tref for each K if updates are not normalised, so that it is their arithmetic mean.

    A device is weak if it cannot train in each of the rounds with which the run begins. The table ends where
    one of the others cannot train, since a model forgets the data of a device that has left. Weak devices
    count too if `are_connected` says that the others would be separated without them.
    """
    num_rounds = best_rounds(_table(_capped_mean, budgets, costs, max_rounds=max_rounds, needed=()))
    devices = enumerate(zip(budgets, costs, strict=True))
    strong = [device for device, own in devices if _mean_steps(*own, num_rounds) >= 1]
    needed = strong if strong and are_connected(strong) else range(len(budgets))
    return _table(_capped_mean, budgets, costs, max_rounds=max_rounds, needed=needed)


def _table(
    reference: Callable[[Sequence[float]], float],
    budgets: Sequence[Budget],
    costs: Sequence[PlannedCosts],
    *,
    max_rounds: int,
    needed: Sequence[int],
) -> StepTable:
    """Return the reference steps for each K at which the median device and all needed ones can train."""
    table = list[tuple[int, float]]()
    num_rounds = 1
    while True:
        steps = [_mean_steps(*device, num_rounds) for device in zip(budgets, costs, strict=True)]
        if table and (median_high(steps) < 1 or any(steps[device] < 1 for device in needed)):
            return tuple(table)
        table.append((num_rounds, reference([max(own, 1) for own in steps])))
        if num_rounds == max_rounds:
            return tuple(table)
        num_rounds = min(max(num_rounds + 1, int(num_rounds * SPACING)), max_rounds)


def _capped_mean(steps: Sequence[float]) -> float:
    most = MAX_OVER_MEDIAN * median_high(steps)
    return fmean(min(own, most) for own in steps)


def _harmonic_mean(steps: Sequence[float]) -> float:
    return len(steps) / sum(1 / own for own in steps)


def _mean_steps(budget: Budget, costs: PlannedCosts, num_rounds: int) -> float:
    """Return `caps.cap` before rounding: a device spends the remainders in later rounds."""
    left = (
        (budget.energy_j / num_rounds - costs.aggregation_j, costs.local_j),
        (budget.air_s / num_rounds - costs.aggregation_air_s, costs.local_air_s),
    )
    return min(MAX_LOCAL_STEPS, *(rest / step if step else inf if rest >= 0 else 0 for rest, step in left))


def best_rounds(table: StepTable, drift_steps: float = INITIAL_DRIFT_STEPS) -> int:
    """Return the K that minimises (1 / tref + 1 / tau_d) / K."""
    return min(table, key=lambda row: (1 / row[1] + 1 / drift_steps) / row[0])[0]


@dataclass
class _FitState:
    num_rounds: int
    share_left: float
    """Share of the budgets that remains after the rounds whose steps are decided."""
    next_round: int = 0
    is_behind: bool = False
    """Whether the device has missed measurements, and has not yet received the choice."""
    num_measured: int = 0
    sum_excess: float = 0.0
    """Sum of z - 1 over the measured rounds."""
    sum_steps: float = 0.0
    """Sum of their tref."""


class RoundFit:
    """One device's choice of the number of rounds. It depends only on means, so all devices agree.

    Each exchange averages one number of this fit: in rounds 1 to FITTED_ROUNDS the slowdown of the round
    before, and then the number of rounds itself, from which a restarted device learns it.
    """

    def __init__(self, table: StepTable, max_rounds: int) -> None:
        self._table, self._max_rounds = table, max_rounds
        self._initial_rounds = best_rounds(table)
        self._state = _FitState(self._initial_rounds, 1 - 1 / self._initial_rounds)

    def state_dict(self) -> dict[str, Any]:
        """Return the measurements and the choice."""
        return vars(self._state).copy()

    def load_state_dict(self, state: Mapping[str, Any]) -> None:
        """Continue from a checkpoint."""
        self._state = _FitState(**state)

    @property
    def num_rounds(self) -> int:
        """Rounds of the run, by what is known so far."""
        return self._state.num_rounds

    def measures(self, round_: int) -> bool:
        """Say whether the loss at the start of a round can still change the choice."""
        return round_ <= FITTED_ROUNDS and max(round_, 1) + 2 < self.num_rounds

    def begin_round(self, round_: int) -> None:
        """Let a device that has missed measurements spend little, until it has received the choice."""
        state = self._state
        state.is_behind |= state.next_round < round_ and state.next_round <= FITTED_ROUNDS
        state.next_round = round_ + 1
        if state.is_behind:
            state.num_rounds = min(round_ + max(self._initial_rounds, 2), self._max_rounds)

    def to_send(self, round_: int, slowdown: float | None) -> float | None:
        """Return this device's number for the exchange of a round; None if it would mislead the others."""
        if round_ > FITTED_ROUNDS:
            return None if self._state.is_behind else self.num_rounds
        if slowdown is not None:
            return slowdown
        state = self._state  # a device that has not measured confirms the mean so far
        return 1 + state.sum_excess / state.num_measured if state.num_measured else MIN_SLOWDOWN

    def receive(self, round_: int, mean: float | None, steps_before: float) -> None:
        """Choose the rounds again from the mean of an exchange, if any device has sent a number.

        steps_before: tref of the round before.
        """
        state, num_decided = self._state, round_ + 2
        if round_ > FITTED_ROUNDS and mean is not None:
            state.is_behind = False
            state.num_rounds = min(max(round(mean), round_ + 1), self._max_rounds)
        if round_ > FITTED_ROUNDS or state.is_behind:
            return
        state.share_left *= 1 - 1 / max(state.num_rounds - round_ - 1, 1)
        if not round_ or mean is None:
            return
        state.num_measured += 1
        state.sum_excess += min(max(mean, MIN_SLOWDOWN), MAX_SLOWDOWN) - 1
        state.sum_steps += max(steps_before, 1)
        if state.share_left:
            wanted = round(state.share_left * best_rounds(self._table, state.sum_steps / state.sum_excess))
            affordable = int(round(state.share_left * self._table[-1][0], 6))
            state.num_rounds = min(num_decided + max(min(wanted, affordable), 1), self._max_rounds)
