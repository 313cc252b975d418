"""A battery that recharges. Energy that arrives in a round can be used from the next one on.

level[k + 1] = min(level[k] - spent[k] + harvested[k], capacity)
"""

from collections.abc import Callable, Mapping
from math import inf, isfinite
from typing import Any

from protocol.experiment.base.per_device import numbers
from protocol.experiment.experiment import Experiment
from protocol.link.budgets.energy_ledger import Ledger
from protocol.radio.hardware import Drawn


def charge_and_capacity_j(experiment: Experiment, device: int) -> tuple[float, float]:
    """Return the initial charge and the capacity of a device's battery; both are infinite without one."""
    budget = experiment.budget
    charge_j, capacity_j = (
        numbers(quantity, experiment.devices, seed=experiment.seed, which=which)[device]
        for quantity, which in ((budget.joules, Drawn.BUDGET_J), (budget.capacity_joules, Drawn.CAPACITY_J))
    )
    if not (budget.recharges and isfinite(charge_j)):
        return inf, inf
    return min(charge_j, capacity_j), capacity_j


class Battery:
    """The stored energy of one device."""

    def __init__(self, charge_j: float, capacity_j: float, harvest_j: Callable[[int], float]) -> None:
        """Take a function that returns the energy which arrives in a round."""
        self._capacity_j = capacity_j
        self._harvest_j = harvest_j
        self._next_round = 0
        self.level_j = charge_j
        """The charge between two rounds."""
        self.harvested_j = 0.0
        """What has arrived in the latest round, including any that a full battery could not store."""

    def state_dict(self) -> dict[str, Any]:
        """Return the charge, and the round for which it holds."""
        return {"level_j": self.level_j, "next_round": self._next_round}

    def load_state_dict(self, state: Mapping[str, Any]) -> None:
        """Continue from a checkpoint."""
        self.level_j = state["level_j"]
        self._next_round = state["next_round"]

    def end_round(self, round_: int, ledger: Ledger) -> None:
        """Pay for a round, and store its harvest. An empty battery draws no idle power."""
        lacking_j = max(ledger.total_j - self.level_j, 0.0)
        ledger.idle_j = max(ledger.idle_j - lacking_j, 0.0)
        self._advance(round_, ledger.total_j)

    def catch_up(self, round_: int, spent_j: float) -> None:
        """Estimate the charge after a crash, given the energy that was spent since the known state."""
        for number in range(self._next_round, round_):
            paid_j = min(spent_j / (round_ - number), self.level_j)
            spent_j -= paid_j
            self._advance(number, paid_j)

    def _advance(self, round_: int, spent_j: float) -> None:
        self.harvested_j = self._harvest_j(round_)
        self.level_j = min(max(self.level_j - spent_j, 0.0) + self.harvested_j, self._capacity_j)
        self._next_round = round_ + 1
