"""Work and aggregation in the plan of a run with a server."""

from collections.abc import Sequence
from math import inf

from coordinator.planning.aggregation import Alternative, PlannedAggregation, plan_only
from coordinator.planning.server_budgets import Account, rehearse_server
from coordinator.planning.work import PlannedRun, PlannedWork, budget_share
from coordinator.schedule.pricing.cost_from_snr import CostInputs
from coordinator.schedule.pricing.server.replay import ServerCosts, price_server
from protocol.experiment.experiment import Experiment
from protocol.experiment.participation import SERVER, num_chosen
from protocol.radio.hardware import fleet

WAITS = "the server waits for the slowest sampled client"


def plan_server(
    inputs: CostInputs, most_steps: Sequence[int] = (), costs: ServerCosts | None = None
) -> tuple[PlannedRun, PlannedAggregation]:
    """Return the work of all devices, and the mean aggregation of a round.

    most_steps: local steps that the privacy budget of each device allows; empty: any number.
    costs: the result of `price_server`, if it is known.
    """
    experiment, costs = inputs.experiment, costs or price_server(inputs)
    if experiment.budget.limited:
        run = _limited_run(rehearse_server(inputs, most_steps))
    else:
        run = _run(experiment, costs, most_steps)
    return run, _aggregation(experiment, costs)


def _limited_run(accounts: Sequence[Account]) -> PlannedRun:
    devices = tuple(map(_limited_work, accounts))
    ends_run = accounts[SERVER].stopped_by is not None
    return PlannedRun(
        devices=devices,
        bottleneck=SERVER if ends_run else None,
        bottleneck_reason="the server, whose budget ends the run" if ends_run else WAITS,
        uniform=None,
        joint=None,
        joules=sum(work.joules for work in devices),
        air_s=max(work.air_s for work in devices),
    )


def _limited_work(account: Account) -> PlannedWork:
    rule, own = account.rule, account.rule.hardware
    return PlannedWork(
        local_steps_first=own.local_steps,
        local_steps_mean=account.steps / max(account.rounds, 1),
        local_steps_last=own.local_steps,
        rounds=account.rounds,
        binding=None,
        stopped_by=account.stopped_by,
        joules=account.joules,
        joules_share=budget_share(account.joules, own.budget_j),
        air_s=account.air_s,
        air_s_share=budget_share(account.air_s, own.budget_air_s),
        exchange_j=rule.exchange_j.mean,
        exchange_air_s=rule.exchange_air_s.mean,
        local_steps_affordable=None,
        local_steps_best=None,
    )


def _run(experiment: Experiment, costs: ServerCosts, most_steps: Sequence[int]) -> PlannedRun:
    devices = []
    for own, times, radio_j, most in zip(
        fleet(experiment),
        costs.rounds_chosen,
        costs.tx_j + costs.rx_j + costs.coding_j,
        most_steps or (inf,) * experiment.devices,
        strict=True,
    ):
        steps = min(times * own.local_steps, most)
        waiting_air_s = costs.air_s - steps * own.local_step_air_s
        devices.append(
            PlannedWork(
                local_steps_first=own.local_steps,
                local_steps_mean=steps / experiment.rounds,
                local_steps_last=own.local_steps,
                rounds=round(times),
                binding=None,
                stopped_by=None,
                joules=steps * own.local_step_j + radio_j + own.idle_power_w * costs.air_s,
                joules_share=None,
                air_s=costs.air_s,
                air_s_share=None,
                exchange_j=(radio_j + own.idle_power_w * waiting_air_s) / experiment.rounds,
                exchange_air_s=waiting_air_s / experiment.rounds,
                local_steps_affordable=None,
                local_steps_best=None,
            )
        )
    return PlannedRun(
        devices=tuple(devices),
        bottleneck=None,
        bottleneck_reason=WAITS,
        uniform=None,
        joint=None,
        joules=sum(work.joules for work in devices),
        air_s=costs.air_s,
    )


def _aggregation(experiment: Experiment, costs: ServerCosts) -> PlannedAggregation:
    tx_j, rx_j = (float(joules.sum()) / experiment.rounds for joules in (costs.tx_j, costs.rx_j))
    air_s, number = costs.exchanges_air_s / experiment.rounds, num_chosen(experiment)
    idle_j = air_s * sum(own.idle_power_w for own in fleet(experiment))
    clusters = experiment.aggregation.clusters
    servers = f"{clusters} edge servers" if clusters > 1 else "server"
    only = Alternative(
        name=f"{servers}, {number} of {experiment.devices} devices",
        exact=number == experiment.devices and clusters == 1 and experiment.radio.kind != "analog",
        tx_joules=tx_j,
        rx_joules=rx_j,
        idle_joules=idle_j,
        joules=tx_j + rx_j + idle_j,
        air_s=air_s,
    )
    planned = plan_only(experiment, "server", "aggregation.kind = server", only)
    return planned.model_copy(update={"backhaul_joules": costs.backhaul_j / experiment.rounds})
