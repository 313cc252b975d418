"""The planner of a device: sets its local steps within its budgets, and decides when it has to leave.

The number of local steps is decided one round ahead and sent with the exchange. So all devices know the mean
over the devices that train before they scale their updates. No budget is ever exceeded: a round begins only
if the budgets cover the worst case of its exchange, and local steps use the rest.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from math import isfinite
from typing import Any, NamedTuple

from node.learning.training import Trained
from node.radio.radio import DeviceRadio
from protocol.link.budgets.step_rule import RunningMean, StepRule
from protocol.theory.caps import Budget
from protocol.theory.constants import MAX_LOCAL_STEPS
from protocol.theory.fitted import RoundFit
from protocol.wire.device_stats import DeviceStats
from protocol.wire.messages.from_coordinator import CostEstimate


class LocalWork(NamedTuple):
    """The local training of one device in one round; the built-in trainer and scripts both follow it."""

    rests: bool
    """Whether the device does not train: it sleeps, is still busy, or was not chosen."""
    num_steps: int
    """The local steps that it takes; 0 if it rests, or only relays the updates of others."""
    num_skipped_steps: int
    """The planned steps that it leaves out. The learning-rate schedule advances by these too."""


@dataclass(frozen=True, kw_only=True)
class PlanTerms:
    """The settings from which a device plans its number of local steps in each round."""

    num_rounds: int
    create_rule: Callable[..., StepRule]
    """Takes the arguments of `StepRule` that follow the hardware."""
    is_sampled: Callable[[int], bool]
    """Returns whether client sampling lets the device train in a round."""
    has_server: bool
    has_step_policy: bool
    announces_steps: bool
    """Whether frames say how many local steps their sender takes next."""
    is_fitted: bool
    """Whether the devices fit their steps and rounds to measurements (`training.step_rule`)."""
    averages_plain_steps: bool
    """Whether updates move by the arithmetic mean of the local steps, instead of the harmonic one."""
    has_latest_deadline: bool
    """Whether devices fit their steps to deadlines, and no other one has a longer time budget."""
    has_fixed_frequency: bool
    resumes_steps: bool
    """Whether a resumed run keeps the number of local steps of its checkpoint."""
    reserve_note: str
    """The words that follow the cost of an exchange in a message."""


class Planner:
    """Plans the next round of one device, and measures what exchanges cost it."""

    def __init__(self, terms: PlanTerms, radio: DeviceRadio, cost_estimate: CostEstimate) -> None:
        self._terms = terms
        self._radio = radio
        self._policy = radio.policy if terms.has_step_policy else None
        if self._policy:  # the estimate is for the most steps that it may choose, which may be far too many
            exchange_j = cost_estimate.exchange_j - radio.hardware.idle_power_w * cost_estimate.waiting_air_s
            unknown = {"exchange_j": exchange_j, "waiting_air_s": 0.0, "mean_local_steps": 0.0}
            cost_estimate = cost_estimate.model_copy(update=unknown)
        self._exchange_j = RunningMean(cost_estimate.exchange_j)
        self._announces_steps = terms.announces_steps
        # Unless frames say when devices were ready, waiting counts as part of the exchange.
        waiting_air_s = cost_estimate.waiting_air_s if self._announces_steps else 0.0
        self._waiting_air_s = RunningMean(waiting_air_s)
        self._exchange_air_s = RunningMean(
            cost_estimate.exchange_air_s + cost_estimate.waiting_air_s - waiting_air_s
        )
        self._wanted = cost_estimate.local_steps
        ends_last = terms.has_latest_deadline
        self._rule = terms.create_rule(*self._means, shares_deadline=bool(self._policy) and ends_last)
        self._fit = RoundFit(cost_estimate.step_table, terms.num_rounds) if terms.is_fitted else None
        self._others_fit_in = bool(self._fit) and ends_last
        """Whether stragglers shorten their steps to this device's deadline, so that it need not leave."""
        self._slowdown: float | None = None
        self._mean_before = 0.0
        self.measures = False
        """Whether the device measures its loss at the start of this round, for `record_slowdown`."""
        self._has_budget = isfinite(min(radio.hardware.budget_j, radio.hardware.budget_air_s))
        self._loss: float | None = None
        self._began = (0.0, 0.0)
        self._spare = radio.hardware.budget
        """What the budgets leave for the local steps of this round."""
        self._num, self._mean = cost_estimate.local_steps, cost_estimate.mean_local_steps
        self.leave_reason = ""
        """Why the current round is this device's last one before the end of the run; empty if it is not."""
        self.server_has_left = False
        """For a client: whether the latest round is known to be its server's last one, or a later one."""

    def is_last(self, round_: int) -> bool:
        """Return whether the current round is this device's last one."""
        return bool(self.leave_reason) or round_ == self._terms.num_rounds - 1

    def state_dict(self) -> dict[str, Any]:
        """Return what has been measured and decided for later rounds."""
        return {
            "means": [vars(mean) for mean in self._means],
            "decided": [self._wanted, self._num, self._mean, self._loss],
            "leave_reason": self.leave_reason,
            **({"fit": self._fit.state_dict(), "mean_before": self._mean_before} if self._fit else {}),
        }

    def load_state_dict(self, state: Mapping[str, Any]) -> None:
        """Continue from a checkpoint."""
        for mean, values in zip(self._means, state["means"], strict=True):
            vars(mean).update(values)
        wanted, self._num, self._mean, self._loss = state["decided"]
        if self._terms.resumes_steps:
            self._wanted = wanted
        self.leave_reason = state["leave_reason"]
        if self._fit:
            self._fit.load_state_dict(state["fit"])
            self._mean_before = state["mean_before"]

    @property
    def _means(self) -> tuple[RunningMean, RunningMean, RunningMean]:
        return self._exchange_j, self._waiting_air_s, self._exchange_air_s

    @property
    def num_local_steps(self) -> int:
        """Local steps of this round; 0: the device only relays, or its policy lets it rest."""
        choice = self._radio.choice
        return self._num if choice is None else min(self._num, choice.local_steps)

    @property
    def mean_local_steps(self) -> float:
        """Mean of this round's local steps over the devices that train; 0: not known."""
        return self._mean if self._announces_steps else 0.0

    @property
    def relays(self) -> bool:
        """Whether this device takes no local steps and only relays others' updates; no mean includes it."""
        num_steps = self.num_local_steps if self._policy else self._num
        return num_steps == 0 and self._radio.hardware.local_steps != 0

    def begin_round(self, round_: int, exchange_max_energy_j: float) -> bool:
        """Set the local steps of this round; return False if the budgets do not even cover the exchange."""
        if self._policy:
            self._radio.follow(self._policy.begin_work(round_, self._radio.private))
            if round_ == 0 and (self._has_budget or self._announces_steps):
                self._mean, waiting_air_s = self._policy.first_round()
                self._expect_waiting(waiting_air_s)
        if not self._has_budget:
            self._num = min(self._wanted, MAX_LOCAL_STEPS)
            return True
        if self._fit:
            self._fit.begin_round(round_)
            self._rule = replace(self._rule, chosen_rounds=self._fit.num_rounds)
        self.leave_reason = self._why_short(1, exchange_max_energy_j)
        needed = self._rule.reserve(1, exchange_max_energy_j)
        self._spare = self._left().minus(needed.energy_j, needed.air_s)
        # A measurement costs less than a step, and is left out if it would displace one.
        wanted = self._wanted + bool(self._wanted and self._fit and self._fit.measures(round_))
        covered = self._rule.covered_steps(round_, self._left(), exchange_max_energy_j, wanted)
        self._num, self.measures = min(covered, self._wanted), covered > self._wanted
        return not self.leave_reason

    def assign_work(self, round_: int, *, sits_out: bool) -> LocalWork:
        """Decide whether the device trains in a round that has begun, and for how many steps."""
        rests = sits_out or not self._radio.links.row.is_awake or not self._terms.is_sampled(round_)
        num_steps = 0 if rests else self.num_local_steps
        return LocalWork(rests, num_steps, self._num - num_steps)

    def record_slowdown(self, slowdown: float | None) -> None:
        """Keep this device's measurement of the round before for the next exchange."""
        self._slowdown = slowdown

    def cpu_hz(self, round_: int) -> float | None:
        """Return the processor frequency for this round's local steps; None: full speed."""
        choice = self._radio.choice
        if choice and choice.cpu_hz and choice.cpu_hz < self._radio.hardware.cpu_hz:
            return max(choice.cpu_hz, self._rule.lowest_hz(self._spare, self.num_local_steps))
        if self._terms.has_fixed_frequency:
            return None
        return self._rule.cpu_hz(round_, self._left(), self.num_local_steps)

    def plan_next_round(
        self, round_: int, trained: Trained | None, exchange_max_energy_j: float
    ) -> DeviceStats:
        """Decide the next round's local steps; return the statistics that the other devices need for it."""
        self._began = self._radio.meter.spent_j, self._radio.meter.air_s
        wanted = self._wanted
        if self._announces_steps:
            wanted = self._decide(round_ + 1, exchange_max_energy_j)
        if not self._policy:  # with one, the configured steps remain the limit
            self._wanted = wanted
        loss = trained.loss if trained and trained.loss is not None else self._loss
        if self._fit:
            loss, self._slowdown = self._fit.to_send(round_, self._slowdown), None
        if not wanted or loss is None:  # a device that will not train is in no mean
            return DeviceStats(ready_air_s=self._radio.meter.air_s)
        return DeviceStats(
            devices=1.0,
            inverse_local_steps=self._inverted(wanted),
            loss=loss,
            ready_air_s=self._radio.meter.air_s,
        )

    def record_exchange(self, round_: int, received: DeviceStats) -> None:
        """Store the statistics that the other devices announced, and what the exchange cost."""
        # The round of a server may end before the local steps of a straggler.
        before_j, before_air_s = self._began[0], min(self._began[1], self._radio.meter.air_s)
        self._exchange_j.see(self._radio.meter.spent_j - before_j)
        ready_air_s = min(max(received.ready_air_s, before_air_s), self._radio.meter.air_s)
        self._waiting_air_s.see(ready_air_s - before_air_s)
        self._exchange_air_s.see(self._radio.meter.air_s - ready_air_s)
        if self._fit:
            self._fit.receive(round_, received.loss if received.devices > 0 else None, self._mean_before)
        elif received.devices > 0:
            self._loss = received.loss
        self._mean_before = self._mean
        self._mean = self._inverted(received.inverse_local_steps) if received.inverse_local_steps else 0.0
        cut = self._why_cut()  # must not be hidden by the end that the devices chose
        self.leave_reason = cut if cut and self._fit else self.leave_reason or cut

    def can_continue_after(self, round_: int, exchange_max_energy_j: float) -> bool:
        """Say, before the exchange of a round, whether the budgets also cover the exchanges that follow.

        If a new schedule is due after this round, they must cover all rounds of its epoch.
        """
        if self._rule.num_rounds <= round_ + 1 < self._terms.num_rounds:
            self.leave_reason = f"its budget is spent after the {round_ + 1} rounds that the devices chose"
        elif self._has_budget and round_ + 1 < self._terms.num_rounds:
            number = self._rule.num_exchanges_to_enter(round_ + 1)
            short = self._why_short(number, exchange_max_energy_j)
            self.leave_reason = short and f"before its last exchange, {short}"
            if self._terms.has_server and self.relays:  # a star has nothing to relay
                self.leave_reason = self.leave_reason or "its budget does not cover its local steps"
        return not self.leave_reason

    def end_server_round(self, round_: int, exchange_max_energy_j: float, *, server_has_left: bool) -> None:
        """Make this round the last one if the next cannot begin, so that the last model is evaluated."""
        self.server_has_left = server_has_left
        if self._has_budget and self._terms.has_server and round_ + 1 < self._terms.num_rounds:
            why = "the server has left" if server_has_left else ""
            self.leave_reason = self.leave_reason or why or self._why_short(1, exchange_max_energy_j)

    def can_gossip(self, gossip_max_energy_j: float) -> bool:
        """Say whether the budgets cover gossip after a tree or ring has broken; if not, the device leaves."""
        short = (
            self._why_cut() if self._radio.meter.is_out_of_time else self._why_short(1, gossip_max_energy_j)
        )
        self.leave_reason = self.leave_reason or short
        return not short

    def exchange_reserve(self, exchange_max_energy_j: float) -> Budget:
        """Return the energy and time to reserve for a model exchange, allowing for late radio slots."""
        return self._rule.reserve(2, exchange_max_energy_j)

    def _expect_waiting(self, air_s: float) -> None:
        """Add the wait for slower devices to the expected costs, before any have been measured."""
        (self._waiting_air_s if self._announces_steps else self._exchange_air_s).mean += air_s
        self._exchange_j.mean += self._radio.hardware.idle_power_w * air_s

    def _why_short(self, number: int, exchange_max_energy_j: float) -> str:
        """Say why the budgets do not cover so many exchanges; empty if they do."""
        left, needed = self._left(), self._rule.reserve(number, exchange_max_energy_j)
        if self._others_fit_in:
            needed = needed.minus(0.0, number * self._waiting_air_s.reserve(number))
        if not (limit := left.lacks(needed)):
            return ""
        budgets, unit = (left, self._radio.hardware.budget, needed), "J" if limit == "joules" else "s"
        rest, total, cost = (one.energy_j if limit == "joules" else one.air_s for one in budgets)
        exchanges = "an exchange" if number == 1 else f"{number} exchanges"
        waits = limit == "seconds" and not (self._others_fit_in or self._rule.shares_deadline)
        return (
            f"{rest:.3g} {unit} of its {total:g} {unit} are left, and {exchanges} may take {cost:.3g} {unit}"
            + self._terms.reserve_note
            + ", including any wait for slower devices" * waits
        )

    def _why_cut(self) -> str:
        """Say why this round has become the device's last one; empty if it has not."""
        radio, hardware = self._radio, self._radio.hardware
        if not radio.meter.is_out_of_time and radio.meter.air_s < radio.meter.until_air_s:
            return ""
        is_air_time = radio.meter.until_air_s == hardware.budget_air_s
        what = f"{hardware.budget_air_s:g} s" if is_air_time else f"{hardware.budget_j:g} J"
        return f"its budget of {what} ran out at {radio.meter.until_air_s:.6g} s, during an exchange"

    def _decide(self, round_: int, exchange_max_energy_j: float) -> int:
        """Return the local steps of a later round; the exchange of this round is still to be paid for."""
        rounds_left = self._rule.num_rounds - round_
        if rounds_left < 1:
            return 0
        left = self._rule.after_exchange(self._left(), rounds_left)
        if self._policy:
            spent_j = self._radio.meter.spent_j + self._exchange_j.reserve(rounds_left)
            own = self._radio.private._replace(energy_left_j=left.energy_j, energy_spent_j=spent_j)
            wanted = self._policy.choose_work(round_, own).local_steps
            if not self._has_budget:
                return wanted
            # A mean of steps that the budgets will cut would scale all updates up.
            return self._rule.covered_steps(round_, left, exchange_max_energy_j, wanted)
        return self._rule.wanted_steps(round_, left, exchange_max_energy_j, self._loss)

    def _inverted(self, number: float) -> float:
        """Convert steps to what frames average, or back. Plain updates move by the arithmetic mean."""
        return number if self._terms.averages_plain_steps else 1 / number

    def _left(self) -> Budget:
        meter = self._radio.meter
        return self._radio.hardware.budget.minus(
            meter.spent_j + meter.aside.energy_j, meter.air_s + meter.aside.air_s
        )
