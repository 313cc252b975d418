"""Costs that each device expects before its first round: of an exchange, and of its local steps."""

from collections.abc import Sequence
from dataclasses import replace
from statistics import fmean, harmonic_mean
from typing import NamedTuple

import networkx as nx
import numpy as np

from coordinator.network.network import Network
from coordinator.schedule.epochs import EpochPlan
from coordinator.schedule.pricing.cost_from_snr import CostInputs
from coordinator.schedule.pricing.server.replay import price_server
from coordinator.schedule.pricing.simulation import replay_rounds
from coordinator.schedule.routes.costs import Cost
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment
from protocol.experiment.sized import reserve_note
from protocol.link.access.medium_access import Turns
from protocol.link.budgets import max_energy
from protocol.link.budgets.step_rule import RunningMean, StepRule, bound_shape, round_costs
from protocol.radio.hardware import Hardware, fleet
from protocol.redraws import are_rare, passes
from protocol.theory.caps import PlannedCosts, shortfall
from protocol.theory.fitted import StepTable, best_rounds, plain_step_table, step_table
from protocol.theory.local_steps import RoundForecast, decide
from protocol.wire.messages.from_coordinator import CostEstimate, RingPosition, TreePosition


class ExchangeCost(NamedTuple):
    """Cost of one exchange for one device."""

    joules: float
    """Energy without idling."""
    air_s: float
    """Duration once all devices are ready."""
    waiting_air_s: float
    """Waiting for slower devices before that."""

    def of_round(self, hardware: Hardware) -> PlannedCosts:
        """Return the cost of a round, idling included."""
        idle_j = hardware.idle_power_w * (self.air_s + self.waiting_air_s)
        return round_costs(hardware, self.joules + idle_j, self.air_s)


def estimate_costs(experiment: Experiment, cost: Cost, table: StepTable = ()) -> dict[int, CostEstimate]:
    """Return the estimate that each device receives at the start, with its first local steps.

    cost: cost of one aggregation. table: of `fitted_step_table`. Local steps are those that the device would
    choose itself. Faster devices wait for the slowest one; this costs energy, but they can train in that
    time. Raises BadInput if a device's budgets do not allow one round.
    """
    devices = fleet(experiment)
    costs = exchange_costs(experiment, cost, [1] * len(devices))
    _check_budgets(experiment, costs)
    if table:
        experiment = experiment.model_copy(update={"rounds": best_rounds(table)})
    first = [0] * len(devices)
    for _ in range(2):  # a device's waiting time depends on the local steps of the others
        first = [
            first_local_steps(experiment, hardware, own.of_round(hardware))
            for hardware, own in zip(devices, costs, strict=True)
        ]
        costs = exchange_costs(experiment, cost, first)
    training = [rounds for rounds in first if rounds > 0]
    mean_local_steps = 0.0
    if training:
        mean_local_steps = fmean(training) if experiment.training.is_fitted_plain else harmonic_mean(training)
    return {
        device: CostEstimate(
            local_steps=first[device],
            mean_local_steps=mean_local_steps,
            exchange_j=costs[device].of_round(devices[device]).aggregation_j,
            exchange_air_s=costs[device].air_s,
            waiting_air_s=costs[device].waiting_air_s,
            step_table=table,
        )
        for device in range(len(devices))
    }


def fitted_step_table(experiment: Experiment, network: Network, plan: EpochPlan) -> StepTable:
    """Return the table from which devices choose their rounds; empty without a fitted rule."""
    if not experiment.training.is_fitted:
        return ()
    budgets, costs = [], []
    exchanges = exchange_costs(experiment, plan.cost, [1] * experiment.devices)
    for device, (own, exchange) in enumerate(zip(fleet(experiment), exchanges, strict=True)):
        max_energy_j = exchange_max_energy_j(experiment, network, plan, device)
        budgets.append(own.budget.minus(expected_rule(experiment, own, exchange).margin_j(max_energy_j), 0.0))
        costs.append(exchange.of_round(own))
    if not experiment.training.is_fitted_plain:
        return step_table(budgets, costs, max_rounds=experiment.rounds)

    def are_connected(devices: Sequence[int]) -> bool:
        return nx.is_connected(network.graph.subgraph(devices))

    return plain_step_table(budgets, costs, max_rounds=experiment.rounds, are_connected=are_connected)


def estimate_server_costs(inputs: CostInputs) -> dict[int, CostEstimate]:
    """Return the estimates of a run with a server, with costs only if it has budgets; raises as above."""
    experiment, devices = inputs.experiment, fleet(inputs.experiment)
    exchanges = [ExchangeCost(0.0, 0.0, 0.0)] * len(devices)
    if experiment.budget.limited:
        costs, rounds = price_server(inputs), experiment.rounds
        busy_s = costs.rounds_chosen * [own.local_steps * own.local_step_air_s for own in devices]
        exchanges = [
            ExchangeCost(float(radio_j) / rounds, max(float(air_s), 0.0) / rounds, 0.0)
            for radio_j, air_s in zip(costs.tx_j + costs.rx_j, costs.air_s - busy_s, strict=True)
        ]
        _check_budgets(experiment, exchanges)
    return {
        device: CostEstimate(
            local_steps=own.local_steps,
            mean_local_steps=own.local_steps,
            exchange_j=exchange.of_round(own).aggregation_j,
            exchange_air_s=exchange.air_s,
            waiting_air_s=0.0,
        )
        for device, (own, exchange) in enumerate(zip(devices, exchanges, strict=True))
    }


def exchange_costs(experiment: Experiment, cost: Cost, local_steps: Sequence[int]) -> list[ExchangeCost]:
    """Return the cost of an exchange for each device, after the given number of local steps on each."""
    devices = fleet(experiment)
    air_s, waiting_s = np.full(len(devices), cost.air_s), np.zeros(len(devices))
    if cost.ends is not None:
        busy_s = np.array(local_steps) * [hardware.local_step_air_s for hardware in devices]
        moments = replay_rounds(experiment, cost.ends, busy_s)
        together_s = np.broadcast_to(moments.ready_s.max(axis=2, keepdims=True), moments.ready_s.shape)
        exchange_s = np.stack([cost.ends(ready_s) - ready_s for ready_s in together_s])
        taken_s = moments.end_s - moments.ready_s
        exchange_s = np.minimum(exchange_s, taken_s)
        air_s, waiting_s = moments.mean(exchange_s), moments.mean(taken_s - exchange_s)
    return [ExchangeCost(*map(float, own)) for own in zip(cost.radio_j, air_s, waiting_s, strict=True)]


def _check_budgets(experiment: Experiment, costs: Sequence[ExchangeCost]) -> None:
    """Raise BadInput if a device cannot pay one round, unless only this seed has drawn such a device.

    Such a device leaves like any other whose budget is spent. Servers must always be able to pay, since the
    run ends with them. So must all devices under a fitted rule, where the poorest can limit the rounds.
    """

    def check(seed: int, num_devices: int = experiment.devices) -> None:
        for device, hardware in enumerate(fleet(experiment.model_copy(update={"seed": seed}))[:num_devices]):
            _check_budget_covers_exchange(experiment, device, hardware, costs[device])

    num_needed = experiment.devices if experiment.training.is_fitted else experiment.aggregation.num_servers
    check(experiment.seed, num_needed)
    try:
        check(experiment.seed)
    except BadInput:
        if are_rare(passes(check)):
            raise


def _check_budget_covers_exchange(
    experiment: Experiment, device: int, hardware: Hardware, cost: ExchangeCost
) -> None:
    costs = cost.of_round(hardware)
    costs = replace(costs, aggregation_air_s=cost.air_s + cost.waiting_air_s)
    lacking = shortfall(hardware.budget, costs, num_rounds=1)
    limited = experiment.budget.limited
    for name, unit, budget, missing, round_ in (
        ("joules", "J", hardware.budget_j, lacking.energy_j, costs.local_j + costs.aggregation_j),
        ("seconds", "s", hardware.budget_air_s, lacking.air_s, costs.local_air_s + costs.aggregation_air_s),
    ):
        if missing > 0:
            key = " or ".join(f"budget.{key}" for key in (name, f"run_{name}") if key in limited)
            raise BadInput(
                f"{key}: device {device} has {budget:.3g} {unit}, but one local step and one exchange "
                f"take about {round_:.3g} {unit}{reserve_note(experiment)}; "
                f"add at least {missing:.3g} {unit}"
            )


def first_local_steps(experiment: Experiment, hardware: Hardware, costs: PlannedCosts) -> int:
    """Return the number of local steps in a device's first round."""
    if experiment.training.local_steps != "adaptive":
        return hardware.local_steps
    return decide(first_outlook(experiment, hardware, costs)).num_local_steps


def first_outlook(experiment: Experiment, hardware: Hardware, costs: PlannedCosts) -> RoundForecast:
    """Return what a device knows before its first round."""
    return RoundForecast(
        left=hardware.budget,
        rounds_left=experiment.rounds,
        costs=costs,
        coefficients=bound_shape(experiment),
        may_leave=experiment.training.is_fitted_plain,
    )


def expected_rule(experiment: Experiment, hardware: Hardware, exchange: ExchangeCost) -> StepRule:
    """Return the rule of a device if all exchanges have the expected cost."""
    expected = exchange.of_round(hardware).aggregation_j, exchange.waiting_air_s, exchange.air_s
    return StepRule(experiment, hardware, *map(RunningMean, expected))


def exchange_max_energy_j(experiment: Experiment, network: Network, plan: EpochPlan, device: int) -> float:
    """Return a device's worst-case energy of one exchange, with the slots of a plan [J]."""
    simulation, hardware, turns = plan.simulation, fleet(experiment)[device], Turns(data=1, ack=1)
    match plan.places.get(device):
        case TreePosition() as place:
            access = simulation.chunked.grid.of_schedule(turns, place.slowest)
            return max_energy.tree_j(access, hardware, place, num_chunks=simulation.chunked.cut.num_frames)
        case RingPosition() as place:
            access = simulation.parted.grid.of_schedule(turns, place.slowest)
            return max_energy.ring_j(access, hardware, place)
        case None:
            access, degree = simulation.whole.grid.of_gossip, network.usual_degrees[device]
            steps = experiment.aggregation.gossip_steps
            if experiment.radio.kind != "analog":
                return max_energy.digital_gossip_j(access, hardware, degree, num_steps=steps)
            refresh = simulation.refresh.whole.grid.of_gossip if simulation.refresh else None
            return max_energy.analog_gossip_j(access, hardware, degree, num_steps=steps, refresh=refresh)
