"""The rule by which a device spends its budgets on local steps.

Devices apply it to the costs that they measure (node/rounds/planner.py), and plans to the expected ones.
"""

from dataclasses import dataclass, field, replace
from math import isfinite, sqrt

from protocol.experiment.experiment import Experiment
from protocol.experiment.sections.aggregation import Aggregation
from protocol.link.access.medium_access import waiting_power_w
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
    chosen_rounds: int = field(default=0, kw_only=True)
    """Rounds that the devices have chosen; 0: those of the experiment."""
    shares_deadline: bool = field(default=False, kw_only=True)
    """Whether slower devices cut their steps to fit this device's time budget, so waits need no reserve."""

    @property
    def num_rounds(self) -> int:
        """Rounds over which the budgets are spread."""
        return self.chosen_rounds or self.experiment.rounds

    def reserve(self, number: int, max_energy_j: float) -> Budget:
        """Return what must be left to begin so many exchanges.

        Their cost depends on the channel. This exchange and the next count with their worst-case energy, so
        that a device need not leave before either of them, and later ones with their expected energy.
        """
        worst_case = min(number, 2)
        air_s = self.exchange_air_s.reserve(number) if self.shares_deadline else self._reserved_air_s(number)
        return Budget(
            energy_j=worst_case * self._worst_j(max_energy_j) + (number - worst_case) * self.exchange_j.mean,
            air_s=number * air_s,
        )

    def margin_j(self, max_energy_j: float) -> float:
        """Return the joules beyond expected costs that local steps must leave, or the last rounds are cut."""
        margin_j = 2 * max(self._worst_j(max_energy_j) - self.exchange_j.mean, 0.0)
        # Stragglers spend their remainders in the last rounds. A device that could not pay for the longer
        # wait would miss the final average.
        return margin_j + self._worst_j(0.0)

    def num_committed_exchanges(self, round_: int) -> int:
        """Return in how many exchanges, from a round to the end of its epoch, others depend on a device."""
        aggregation = self.experiment.aggregation
        in_epoch = aggregation.epoch_rounds - round_ % aggregation.epoch_rounds
        return min(in_epoch, max(self.num_rounds - round_, 1)) if aggregation.is_scheduled else 1

    def num_exchanges_to_enter(self, round_: int) -> int:
        """Return the exchanges to reserve for a round, or the epoch that it starts, and the round before."""
        is_first = starts_epoch(self.experiment.aggregation, round_)
        return 1 + (self.num_committed_exchanges(round_) if is_first else 1)

    def after_exchange(self, budget: Budget, rounds: int) -> Budget:
        """Return a budget less one exchange, out of so many."""
        return budget.minus(self.exchange_j.reserve(rounds), self._reserved_air_s(rounds))

    def wanted_steps(self, round_: int, left: Budget, max_energy_j: float, loss: float | None = None) -> int:
        """Return the adaptive local steps of a round; loss: the mean over devices, if it is known."""
        rounds_left = self.num_rounds - round_
        forecast = RoundForecast(
            left=left.minus(self.margin_j(max_energy_j), 0.0),
            rounds_left=rounds_left,
            costs=self._round_costs(rounds_left),
            coefficients=bound_shape(self.experiment, loss),
            may_leave=self.experiment.training.is_fitted_plain,
        )
        return decide(forecast).num_local_steps

    def covered_steps(self, round_: int, left: Budget, max_energy_j: float, wanted: int) -> int:
        """Return the wanted local steps, or fewer if the exchange of the round would not be covered.

        With a tree or a ring, the budgets must cover all exchanges that are left in the epoch, since a device
        that leaves early breaks the schedule for all others. Time that it would spend waiting for slower
        devices is free for local steps. SCAFFOLD divides by the number of steps, so it takes all or none.
        """
        experiment = self.experiment
        covered = covered_steps(
            wanted,
            left,
            self.reserve(self.num_committed_exchanges(round_), max_energy_j),
            self._round_costs(1),
            waiting_air_s=0.0 if self.shares_deadline else self.waiting_air_s.mean,
            is_uneven=experiment.training.local_epochs > 0,
        )
        return 0 if covered < wanted and experiment.correction == "scaffold" else covered

    def cpu_hz(self, round_: int, left: Budget, num_local_steps: int) -> float:
        """Return the processor frequency for the local steps of a round."""
        air_s = left.air_s / max(self.num_rounds - round_, 1) - self.exchange_air_s.reserve(1)
        return self.hardware.training_hz(self.experiment.device, num_local_steps=num_local_steps, air_s=air_s)

    def lowest_hz(self, spare: Budget, num_local_steps: int) -> float:
        """Return a frequency from which on local steps fit a budget; slower ones take time, and so idle."""
        own, air_s = self.hardware, spare.air_s
        if own.idle_power_w:
            air_s = min(air_s, (spare.energy_j - num_local_steps * own.local_step_j) / own.idle_power_w)
        return min(num_local_steps * own.local_step_cycles / air_s, own.cpu_hz) if air_s > 0 else own.cpu_hz

    def _worst_j(self, max_energy_j: float) -> float:
        """Return the worst-case energy of an exchange, idling included."""
        return max_energy_j + waiting_power_w(self.experiment.radio, self.hardware) * self._reserved_air_s(1)

    def _reserved_air_s(self, rounds: int) -> float:
        """Return the seconds to reserve per exchange, out of so many; includes waiting for slower devices."""
        return self.exchange_air_s.reserve(rounds) + self.waiting_air_s.reserve(rounds)

    def _round_costs(self, rounds: int) -> PlannedCosts:
        return round_costs(
            self.hardware, self.exchange_j.reserve(rounds), self.exchange_air_s.reserve(rounds)
        )


def starts_epoch(aggregation: Aggregation, round_: int) -> bool:
    """Return whether a new schedule is due before this round."""
    return aggregation.is_scheduled and round_ % aggregation.epoch_rounds == 0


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
    if constants is None or training.is_fitted:
        return NO_DRIFT
    if loss is not None:
        constants = replace(constants, initial_gap=max(loss - experiment.theory.loss_floor, 0.0))
    return coefficients(
        constants,
        learning_rate=training.learning_rate / (1 - training.momentum),
        num_devices=experiment.devices,
    )
