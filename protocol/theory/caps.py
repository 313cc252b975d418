"""Largest number of local steps per round that a device's budgets allow, and which budget limits it.

In each of K rounds tau local steps cost tau e joules and tau t seconds, and an
aggregation a joules and s seconds. Derived for this project from the model of Yan and Li, arXiv 2403.20075.
"""

from dataclasses import dataclass
from math import inf
from typing import Literal, NamedTuple, TypeAlias

from protocol.theory.constants import MAX_LOCAL_STEPS

Binding: TypeAlias = Literal["joules", "seconds", "drift"]
"""Limit on the number of local steps: a budget, or drift, since more steps would make the bound worse."""


@dataclass(frozen=True, kw_only=True)
class Budget:
    """Budget of a device for all its rounds; inf: no limit."""

    energy_j: float = inf
    """Simulated joules."""
    air_s: float = inf
    """Simulated seconds."""

    def minus(self, energy_j: float, air_s: float) -> "Budget":
        """Return what is left after spending so much."""
        return Budget(energy_j=self.energy_j - energy_j, air_s=self.air_s - air_s)

    def share_spent(self, energy_j: float, air_s: float) -> float:
        """Return the share of the tighter limit that so much is; 0 without a limit."""
        return max(energy_j / self.energy_j, air_s / self.air_s)

    def lacks(self, needed: "Budget") -> Binding | None:
        """Return the limit that does not cover what is needed, energy first; None if both do."""
        if self.energy_j < needed.energy_j:
            return "joules"
        return "seconds" if self.air_s < needed.air_s else None


@dataclass(frozen=True, kw_only=True)
class PlannedCosts:
    """Costs of one round for a device."""

    local_j: float
    """e: one local step."""
    local_air_s: float
    """t: one local step."""
    aggregation_j: float
    """a: one aggregation."""
    aggregation_air_s: float
    """s: one aggregation, without waiting for slower devices, since a device can train in that time."""


class LocalSteps(NamedTuple):
    """A number of local steps, and its binding limit."""

    num_local_steps: int
    binding: Binding


def cap(budget: Budget, costs: PlannedCosts, *, num_rounds: int) -> LocalSteps:
    """Return the most local steps that a device can afford in each round; 0 if not even one.

    u = floor(min((E / K - a) / e, (T / K - s) / t)), at most MAX_LOCAL_STEPS
    """
    by_joules = affordable(budget.energy_j / num_rounds, costs.aggregation_j, each=costs.local_j)
    by_seconds = affordable(budget.air_s / num_rounds, costs.aggregation_air_s, each=costs.local_air_s)
    if by_seconds < by_joules:
        return LocalSteps(by_seconds, "seconds")
    return LocalSteps(by_joules, "joules")


def affordable(budget: float, reserved: float, *, each: float) -> int:
    """Return the largest n with reserved + n each <= budget; 0 if there is none, at most MAX_LOCAL_STEPS."""
    left = budget - reserved
    if left < each:
        return 0
    if left >= each * MAX_LOCAL_STEPS:
        return MAX_LOCAL_STEPS
    n = int(left / each)
    # Rounding may push the quotient past a whole number, so check the sum that will be charged.
    if reserved + (n + 1) * each <= budget:
        return n + 1
    return n if reserved + n * each <= budget else n - 1


def covered_steps(
    wanted: int,
    left: Budget,
    reserved: Budget,
    costs: PlannedCosts,
    *,
    waiting_air_s: float,
    is_uneven: bool = False,
) -> int:
    """Return the wanted local steps, or as many as the budgets cover beside what is reserved for exchanges.

    waiting_air_s: the part of the reserved time in which the device waits for slower ones; it can train then.
    is_uneven: whether costs are means over passes with an incomplete last batch.
    """
    covered = min(
        wanted,
        affordable(left.energy_j, reserved.energy_j, each=costs.local_j),
        affordable(left.air_s, reserved.air_s - waiting_air_s, each=costs.local_air_s),
    )
    # The full batches of a pass that is cut short exceed their mean cost by less than one step.
    return covered - 1 if is_uneven and 0 < covered < wanted else covered


def shortfall(budget: Budget, costs: PlannedCosts, *, num_rounds: int) -> Budget:
    """Return the budget that a device lacks for one local step and one aggregation per round; 0 if none."""
    return Budget(
        energy_j=max(0.0, num_rounds * (costs.aggregation_j + costs.local_j) - budget.energy_j),
        air_s=max(0.0, num_rounds * (costs.aggregation_air_s + costs.local_air_s) - budget.air_s),
    )
