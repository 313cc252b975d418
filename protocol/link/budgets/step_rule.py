"""The rule by which a device spends its budgets on local steps.

Devices apply it to the costs that they measure (node/planner.py), and plans to the expected ones.
"""

from dataclasses import dataclass, replace
from math import isfinite, sqrt

from protocol.experiment.experiment import Experiment
from protocol.link.access.medium_access import waiting_power_w
from protocol.link.budgets.reserve import ChargedExchange, num_committed_exchanges, num_reserved_exchanges
from protocol.radio.hardware import Hardware
from protocol.theory.bounds import Coefficients, coefficients
from protocol.theory.caps import Budget, PlannedCosts, covered_steps
from protocol.theory.local_steps import NO_DRIFT, RoundForecast, decide

MARGIN = 1.645
"""Standard deviations reserved above the mean cost of an exchange: the 95th percentile, if it is normal."""


class RunningMean:
    """Running mean and standard deviation (Welford's recurrence), starting from an expected value.

    A dead link has an infinite expected cost. That value is ignored, since it does not predict what will be
    spent.
    """

    def __init__(self, expected: float) -> None:
        self.mean, self._number = (expected, 1) if isfinite(expected) else (0.0, 0)
        self._squares = 0.0

    def see(self, value: float) -> None:
        """Add one value."""
        before = self.mean
        self._number += 1
        self.mean += (value - before) / self._number
        self._squares += (value - before) * (value - self.mean)

    def reserve(self, rounds: int) -> float:
        """Return the cost per round to reserve for so many rounds: MARGIN standard errors above the mean."""
        return self.mean + MARGIN * sqrt(self._squares / max(self._number - 1, 1) / max(rounds, 1))


@dataclass(frozen=True)
class StepRule:
    """The rule for one device, with what it knows of the cost of an exchange.

    In all methods, left: what remains of its budgets; max_energy_j: worst case of an exchange without idling.
    """

    experiment: Experiment
    hardware: Hardware
    exchange_j: RunningMean
    """Energy of an exchange, idling included."""
    waiting_air_s: RunningMean
    """Waiting for slower devices before an exchange."""
    exchange_air_s: RunningMean
    """Duration of an exchange once all devices are ready."""

    def reserve(self, number: int, max_energy_j: float) -> Budget:
        """Return what must be left to begin so many exchanges."""
        return self._exchange(max_energy_j, number).reserve(number)

    def num_exchanges_to_enter(self, round_: int) -> int:
        """Return the exchanges to reserve for taking part in a round, that of the round before included."""
        experiment = self.experiment
        return 1 + num_reserved_exchanges(experiment.aggregation, round_, num_rounds=experiment.rounds)

    def after_exchange(self, budget: Budget, rounds: int) -> Budget:
        """Return a budget less one exchange, out of so many."""
        return Budget(
            energy_j=budget.energy_j - self.exchange_j.reserve(rounds),
            air_s=budget.air_s - self._reserved_air_s(rounds),
        )

    def wanted_steps(self, round_: int, left: Budget, max_energy_j: float, loss: float | None = None) -> int:
        """Return the adaptive local steps of a round; loss: the mean over devices, if it is known."""
        rounds_left = self.experiment.rounds - round_
        margin_j = self._exchange(max_energy_j, 1).reserve_margin_j
        forecast = RoundForecast(
            left=Budget(energy_j=left.energy_j - margin_j, air_s=left.air_s),
            rounds_left=rounds_left,
            costs=self._round_costs(rounds_left),
            coefficients=bound_shape(self.experiment, loss),
        )
        return decide(forecast).num_local_steps

    def covered_steps(self, round_: int, left: Budget, max_energy_j: float, wanted: int) -> int:
        """Return the wanted local steps, or fewer if the exchange of the round would not be covered.

        With a tree or a ring, the budgets must cover all exchanges that are left in the epoch, since a device
        that leaves early breaks the schedule for all others. Time that it would spend waiting for slower
        devices is free for local steps. SCAFFOLD divides by the number of steps, so it takes all or none.
        """
        experiment = self.experiment
        number = num_committed_exchanges(experiment.aggregation, round_, num_rounds=experiment.rounds)
        covered = covered_steps(
            wanted,
            left,
            self.reserve(number, max_energy_j),
            self._round_costs(1),
            waiting_air_s=self.waiting_air_s.mean,
            is_uneven=experiment.training.local_epochs > 0,
        )
        return 0 if covered < wanted and experiment.correction == "scaffold" else covered

    def cpu_hz(self, round_: int, left: Budget, num_local_steps: int) -> float:
        """Return the processor frequency for the local steps of a round."""
        air_s = left.air_s / (self.experiment.rounds - round_) - self.exchange_air_s.reserve(1)
        return self.hardware.training_hz(self.experiment.device, num_local_steps=num_local_steps, air_s=air_s)

    def _exchange(self, max_energy_j: float, number: int) -> ChargedExchange:
        """Return the cost of each of so many exchanges."""
        waiting_w = waiting_power_w(self.experiment.radio, self.hardware)
        return ChargedExchange(
            max_energy_j=max_energy_j + waiting_w * self._reserved_air_s(1),
            expected_j=self.exchange_j.mean,
            expected_air_s=self._reserved_air_s(number),
        )

    def _reserved_air_s(self, rounds: int) -> float:
        """Return the seconds to reserve per exchange, out of so many; includes waiting for slower devices."""
        return self.exchange_air_s.reserve(rounds) + self.waiting_air_s.reserve(rounds)

    def _round_costs(self, rounds: int) -> PlannedCosts:
        return round_costs(
            self.hardware, self.exchange_j.reserve(rounds), self.exchange_air_s.reserve(rounds)
        )


def round_costs(hardware: Hardware, exchange_j: float, exchange_air_s: float) -> PlannedCosts:
    """Return the costs of a round with such an exchange; all energies include idling."""
    return PlannedCosts(
        local_j=hardware.local_step_j + hardware.idle_power_w * hardware.local_step_air_s,
        local_air_s=hardware.local_step_air_s,
        aggregation_j=exchange_j,
        aggregation_air_s=exchange_air_s,
    )


def bound_shape(experiment: Experiment, loss: float | None = None) -> Coefficients:
    """Return the coefficients of bound B1; without known constants, those without drift.

    loss: the mean loss from which the bound starts; None: that at the start of the run.
    Momentum lengthens the steps, in the end by a factor of 1 / (1 - momentum).
    """
    constants, training = experiment.theory.constants, experiment.training
    if constants is None:
        return NO_DRIFT
    if loss is not None:
        constants = replace(constants, initial_gap=max(loss - experiment.theory.loss_floor, 0.0))
    return coefficients(
        constants,
        learning_rate=training.learning_rate / (1 - training.momentum),
        num_devices=experiment.devices,
    )
