"""Online choice of local steps: at the start of each round a device decides from its remaining budget.

The choice corrects itself: savings and overspending of one round are spread over all remaining rounds.
Derived for this project from the model of Yan and Li, arXiv 2403.20075.
"""

from dataclasses import dataclass

from protocol.theory.bounds import Coefficients
from protocol.theory.caps import Budget, LocalSteps, PlannedCosts, cap
from protocol.theory.rounds import device_rounds


@dataclass(frozen=True, kw_only=True)
class RoundForecast:
    """State of a device before a round."""

    left: Budget
    """Remaining budget."""
    rounds_left: int
    """Remaining rounds, this one included."""
    costs: PlannedCosts
    """Expected costs of a round; those of the aggregation include a margin and are reserved for every
    round."""
    coefficients: Coefficients
    """Coefficients of B1 from this round on: a = 4 (F(x^k) - F_inf) / eta falls with the loss."""
    may_leave: bool = False
    """Whether a device that cannot pay for all aggregations takes one step per round until it leaves."""


NO_DRIFT = Coefficients(a=1.0, b=0.0, c=0.0, h=0.0)
"""Coefficients if the constants of the task are unknown: more local steps are always better, so only the
budgets limit them."""


def decide(outlook: RoundForecast) -> LocalSteps:
    """Return the local steps of this round: an equal share of the remaining budget after all reserves.

    With 0 the device relays, and is not part of the mean.

        tau = min((E_left - R a) / (R e), (T_left - R s) / (R t), nu),   R = rounds left, whole numbers
        nu the better whole neighbour, at least 1, of the root of 2 h nu^3 + (c - h) nu^2 = a_k / R

    No budget is exceeded as long as no aggregation costs more than its reserve. A device that can pay the
    reserves of all rounds at the start can then aggregate in every round.
    """
    left, costs, rounds_left = outlook.left, outlook.costs, outlook.rounds_left
    most = cap(left, costs, num_rounds=rounds_left)
    reserves = Budget(energy_j=rounds_left * costs.aggregation_j, air_s=rounds_left * costs.aggregation_air_s)
    if outlook.may_leave and (binding := left.lacks(reserves)):
        return LocalSteps(1, binding)
    return device_rounds(outlook.coefficients, most, num_rounds=rounds_left)
