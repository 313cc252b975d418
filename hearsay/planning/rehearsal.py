"""Simulates the rounds of a run: every device chooses its local steps at expected costs.

The rule is that of real devices (protocol/link/budgets/step_rule.py). The loss is assumed to stay as it is at
the start, so the limit due to drift is that of a run that learns nothing.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from math import ceil, inf

from coordinator.network.network import Network
from coordinator.schedule.cost_estimate import (
    ExchangeCost,
    estimate_costs,
    exchange_max_energy_j,
    expected_rule,
    first_outlook,
)
from coordinator.schedule.epochs import EpochPlan
from protocol.experiment.experiment import Experiment
from protocol.link.budgets.step_rule import StepRule
from protocol.link.channel import tree_chunks
from protocol.link.coding_cost import coding_cycles, tree_coding_cycles
from protocol.radio.hardware import Hardware, fleet
from protocol.theory.caps import Binding, Budget, PlannedCosts
from protocol.theory.local_steps import decide
from protocol.wire.messages.from_coordinator import TreePosition

MOST_DECISIONS = 50_000
"""If devices times rounds exceed this, one decision stands for several rounds."""


@dataclass
class Account:
    """What a device has spent so far in a plan, with or without a server, and whether it has left."""

    rule: StepRule
    max_energy_j: float = 0.0
    """Worst-case energy of one exchange, without idling."""
    most_steps: float = inf
    """Local steps that its privacy budget allows."""
    joules: float = 0.0
    air_s: float = 0.0
    steps: int = 0
    """Local steps of all rounds together."""
    rounds: int = 0
    """Rounds in which it was present, sampled or not."""
    stopped_by: Binding | None = None
    """Budget that ends the device's part in the run before the last round."""

    @property
    def hardware(self) -> Hardware:
        """Its hardware and budgets."""
        return self.rule.hardware

    @property
    def left(self) -> Budget:
        """Remaining budgets."""
        return self.hardware.budget.minus(self.joules, self.air_s)

    def reserve(self, number: int) -> None:
        """Stop the device unless its budgets cover so many exchanges."""
        self.stopped_by = self.left.lacks(self.rule.reserve(number, self.max_energy_j)) or self.stopped_by

    def count_rounds(self, steps: int, times: int) -> int:
        """Count so many equal rounds; return the local steps of each, which a privacy budget may cut."""
        steps = int(min(steps, (self.most_steps - self.steps) / times))
        self.steps += times * steps
        self.rounds += times
        return steps


@dataclass(kw_only=True)
class SimulatedDevice(Account):
    """The account of a device without a server, and its decisions."""

    exchange: ExchangeCost
    wanted: int
    coding_cycles: float = 0.0
    """Processor cycles of compression in a round."""
    awake_share: float = 1.0
    """Share of the rounds in which it does not sleep."""
    lead_s: float = 0.0
    """Time by which its mean round is shorter than that of the last device to finish."""
    binding: Binding | None = None
    """What limits the local steps of the first round; None if local steps are fixed."""
    first: int = 0
    last: int = 0
    busy_s: float = 0.0
    """Computing time in this round."""

    @property
    def idle_power_w(self) -> float:
        """Mean over the rounds, with those that it sleeps."""
        asleep_w = (1 - self.awake_share) * self.rule.experiment.device.sleep_power_w
        return self.awake_share * self.hardware.idle_power_w + asleep_w

    @property
    def costs(self) -> PlannedCosts:
        """Cost of a round."""
        return self.exchange.of_round(self.hardware)


def rehearse(
    experiment: Experiment, network: Network, plan: EpochPlan, most_steps: Sequence[float] = ()
) -> list[SimulatedDevice]:
    """Simulate all rounds on all devices; raises BadInput if a device's budgets do not allow any round.

    most_steps: local steps that the privacy budget of each device allows; empty: any number.
    """
    simulated = _simulated(experiment, network, plan)
    for state, most in zip(simulated, most_steps, strict=False):
        state.most_steps = most
    stride = ceil(experiment.rounds * len(simulated) / MOST_DECISIONS)
    round_ = 0
    while round_ < experiment.rounds:
        for state in simulated:
            state.reserve(1)
        active = [state for state in simulated if state.stopped_by is None]
        if not active:
            break
        times = min(stride, experiment.rounds - round_)
        _simulate_rounds(plan, active, round_=round_, times=times)
        round_ += times
        for state in active if round_ < experiment.rounds else ():
            _plan_round(experiment, state, round_)
    return simulated


def _simulated(experiment: Experiment, network: Network, plan: EpochPlan) -> list[SimulatedDevice]:
    estimates, devices = estimate_costs(experiment, plan.cost), fleet(experiment)
    simulated, layout = [], plan.simulation.whole.grid.layout
    for device, hardware in enumerate(devices):
        first = estimates[device]
        step_cycles = coding_cycles(experiment, layout, network.usual_degrees[device])
        cycles = experiment.aggregation.gossip_steps * step_cycles
        if isinstance(place := plan.places.get(device), TreePosition):
            cycles = tree_coding_cycles(experiment, tree_chunks(experiment, layout), place)
        coding_j = hardware.compute_j(cycles)
        exchange = ExchangeCost(
            float(plan.cost.radio_j[device]) + coding_j, first.exchange_air_s, first.waiting_air_s
        )
        max_energy_j = exchange_max_energy_j(experiment, network, plan, device) + coding_j
        state = SimulatedDevice(
            expected_rule(experiment, hardware, exchange),
            max_energy_j,
            exchange=exchange,
            wanted=first.local_steps,
            coding_cycles=cycles,
            awake_share=float(network.rounds.awake_shares[device]) if network.rounds else 1.0,
            lead_s=0.0 if plan.cost.lead_s is None else float(plan.cost.lead_s[device]),
        )
        simulated.append(state)
    for state in simulated if experiment.training.is_adaptive else ():
        state.binding = decide(first_outlook(experiment, state.hardware, state.costs)).binding
    return simulated


def _simulate_rounds(plan: EpochPlan, active: list[SimulatedDevice], *, round_: int, times: int) -> None:
    """Simulate equal rounds, as many as `times`: all devices compute, wait for the slowest, and exchange."""
    for state in active:
        hardware, left, rule = state.hardware, state.left, state.rule
        covered = rule.covered_steps(round_, left, state.max_energy_j, state.wanted)
        state.last = state.count_rounds(covered, times)
        hz = rule.cpu_hz(round_, left, state.last)
        cycles = state.last * hardware.local_step_cycles
        state.busy_s = cycles / hz + hardware.compute_air_s(state.coding_cycles)
        state.joules += times * state.awake_share * hardware.switched_capacitance * hz**2 * cycles
    slowest_s = max(state.busy_s for state in active)
    hidden_s = hidden_air_s(active[0].rule.experiment, slowest_s + plan.event.air_s)
    for state in active:
        round_s = slowest_s + plan.event.air_s - state.lead_s - hidden_s
        # A device measures its compression as part of the exchange, and reserves time for both.
        exchange_s = state.hardware.compute_air_s(state.coding_cycles) + plan.event.air_s
        state.exchange = ExchangeCost(state.exchange.joules, exchange_s, slowest_s - state.busy_s)
        state.rule = expected_rule(state.rule.experiment, state.hardware, state.exchange)
        spent_j = state.joules + times * (state.exchange.joules + state.idle_power_w * round_s)
        state.joules = min(spent_j, state.hardware.budget_j)  # no device sends or waits beyond its budget
        state.air_s += times * round_s
        state.first = state.last if round_ == 0 else state.first


def hidden_air_s(experiment: Experiment, round_air_s: float) -> float:
    """Return by how much `aggregation.overlap_steps` shortens the mean round; the last exchange stays."""
    if not experiment.overlap_steps:
        return 0.0
    slowest = max(fleet(experiment), key=lambda own: own.local_steps * own.local_step_air_s)
    exchange_air_s = round_air_s - slowest.local_steps * slowest.local_step_air_s
    early_air_s = min(experiment.overlap_steps, slowest.local_steps) * slowest.local_step_air_s
    return max(0.0, min(exchange_air_s, early_air_s)) * (1 - 1 / experiment.rounds)


def _plan_round(experiment: Experiment, state: SimulatedDevice, round_: int) -> None:
    """Choose the device's local steps for the next round, or end its part in the run.

    A real device decides this before the exchange that has ended here.
    """
    rule = state.rule
    needed = rule.reserve(rule.num_exchanges_to_enter(round_), state.max_energy_j)
    state.stopped_by = state.left.lacks(rule.after_exchange(needed, 1))
    if experiment.training.is_adaptive and state.stopped_by is None:
        state.wanted = rule.wanted_steps(round_, state.left, state.max_energy_j)
