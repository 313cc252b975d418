"""Work and aggregation in the plan of a run with a server."""

from collections.abc import Iterator, Sequence
from math import inf

import numpy as np

from coordinator.schedule.cost_estimate import estimate_server_costs
from coordinator.schedule.pricing.cost_from_snr import CostInputs
from coordinator.schedule.pricing.server.replay import (
    ServerCosts,
    ServerReplay,
    num_replayed_rounds,
    price_server,
)
from hearsay.planning.aggregation import Alternative, PlannedAggregation, plan_only
from hearsay.planning.rehearsal import Account, hidden_air_s
from hearsay.planning.work import PlannedRun, PlannedWork, work_of
from protocol.experiment.experiment import Experiment
from protocol.experiment.participation import SERVER, num_chosen, num_clients
from protocol.link.budgets.step_rule import RunningMean, StepRule
from protocol.radio.hardware import fleet

WAITS = "the server waits for the slowest sampled client"


def plan_server(
    inputs: CostInputs, most_steps: Sequence[float] = (), costs: ServerCosts | None = None
) -> tuple[PlannedRun, PlannedAggregation]:
    """Return the work of all devices, and the mean aggregation of a round.

    most_steps: local steps that the privacy budget of each device allows; empty: any number.
    costs: the result of `price_server`, if it is known. Raises BadInput if a budget allows no round.
    """
    experiment, costs = inputs.experiment, costs or price_server(inputs)
    accounts, estimates = [], estimate_server_costs(inputs)
    for device, own in enumerate(fleet(experiment)):
        expected = map(RunningMean, (estimates[device].exchange_j, 0.0, estimates[device].exchange_air_s))
        rule = StepRule(experiment, own, *expected)
        accounts.append(Account(rule, most_steps=most_steps[device] if most_steps else inf))
    devices = tuple(_limited(inputs, accounts) if experiment.budget.limited else _unlimited(costs, accounts))
    ends_run = accounts[SERVER].stopped_by is not None
    run = PlannedRun(
        devices=devices,
        bottleneck=SERVER if ends_run else None,
        bottleneck_reason="the server, whose budget ends the run" if ends_run else WAITS,
        uniform=None,
        joint=None,
        joules=sum(work.joules for work in devices),
        air_s=max(work.air_s for work in devices),
    )
    return run, _aggregation(experiment, costs)


def _unlimited(costs: ServerCosts, accounts: Sequence[Account]) -> Iterator[PlannedWork]:
    """Yield the work of devices that stay for all rounds."""
    radios_j = costs.tx_j + costs.rx_j + costs.coding_j
    for account, times, radio_j in zip(accounts, costs.rounds_chosen, radios_j, strict=True):
        own, num_rounds = account.hardware, account.rule.experiment.rounds
        air_s = costs.air_s - num_rounds * hidden_air_s(account.rule.experiment, costs.air_s / num_rounds)
        steps = min(times * own.local_steps, account.most_steps)
        waiting_air_s = air_s - steps * own.local_step_air_s
        yield work_of(
            account,
            local_steps_mean=steps / num_rounds,
            rounds=round(times),
            joules=steps * own.local_step_j + radio_j + own.idle_power_w * air_s,
            air_s=air_s,
            exchange_j=(radio_j + own.idle_power_w * waiting_air_s) / num_rounds,
            exchange_air_s=waiting_air_s / num_rounds,
        )


def _limited(inputs: CostInputs, accounts: Sequence[Account]) -> Iterator[PlannedWork]:
    """Simulate all rounds until the server leaves; devices follow the rule of real ones at expected costs."""
    experiment, replay = inputs.experiment, ServerReplay(inputs)
    for device, account in enumerate(accounts):
        account.max_energy_j = replay.max_energy_j(device)
        account.reserve(1)
    clocks_s, replayed, done = np.zeros(experiment.devices), 0, 0
    while done < experiment.rounds and not accounts[SERVER].stopped_by:
        # Late rounds stand for several, which keeps the relative error of a departure constant.
        times = min(1 + done // num_replayed_rounds(experiment), experiment.rounds - done)
        replay.present = {device for device, account in enumerate(accounts) if not account.stopped_by}
        training, senders, ready_s = set(replay.training(replayed)), [], clocks_s.copy()
        for device in replay.present:
            steps, busy_s = _train_(accounts[device], done, trains=device in training, times=times)
            ready_s[device] += busy_s
            if steps or (device in training and not experiment.training.local_steps):
                senders.append(device)
        before_j = replay.spent_j
        clocks_s = replay.exchange(replayed, ready_s, senders)
        radio_j, exchange_s = replay.spent_j - before_j, clocks_s - ready_s
        for device in replay.present:
            _exchange_(accounts[device], float(radio_j[device]), float(exchange_s[device]), times=times)
        replayed, done = replayed + 1, done + times
    return map(work_of, accounts)


def _train_(account: Account, round_: int, *, trains: bool, times: int) -> tuple[int, float]:
    """Charge the local steps of so many equal rounds; return the steps and the seconds of one.

    As a real device does, it then decides whether this round is its last one.
    """
    rule, own = account.rule, account.hardware
    covered = rule.covered_steps(round_, account.left, account.max_energy_j, own.local_steps)
    steps = account.count_rounds(covered if trains else 0, times)
    hz, cycles = rule.cpu_hz(round_, account.left, covered), steps * own.local_step_cycles
    _spend_(account, times * own.switched_capacitance * hz**2 * cycles, times * cycles / hz)
    if round_ + times < rule.experiment.rounds:
        account.reserve(2)
        if own.local_steps and not (covered or account.stopped_by):
            steps_s = own.local_steps * own.local_step_air_s
            account.stopped_by = "seconds" if account.left.air_s < steps_s else "joules"
    return steps, cycles / hz


def _exchange_(account: Account, radio_j: float, air_s: float, *, times: int) -> None:
    """Charge so many equal exchanges; air_s: from the end of the local steps to that of the round."""
    rule = account.rule
    _spend_(account, times * radio_j, times * air_s)
    rule.exchange_j.see(radio_j + rule.hardware.idle_power_w * max(air_s, 0.0))
    rule.exchange_air_s.see(max(air_s, 0.0))
    if account.rounds < rule.experiment.rounds and not account.stopped_by:
        account.reserve(1)


def _spend_(account: Account, joules: float, air_s: float) -> None:
    own = account.hardware
    account.joules = min(account.joules + joules + own.idle_power_w * air_s, own.budget_j)
    account.air_s = min(account.air_s + air_s, own.budget_air_s)


def _aggregation(experiment: Experiment, costs: ServerCosts) -> PlannedAggregation:
    tx_j, rx_j = (float(joules.sum()) / experiment.rounds for joules in (costs.tx_j, costs.rx_j))
    air_s, number = costs.exchanges_air_s / experiment.rounds, num_chosen(experiment)
    idle_j = air_s * sum(own.idle_power_w for own in fleet(experiment))
    clusters, total = experiment.aggregation.clusters, num_clients(experiment)
    servers = f"{clusters} edge servers" if clusters > 1 else "server"
    only = Alternative(
        name=f"{servers}, {number} of {total} {'clients' if experiment.data.clients else 'devices'}",
        exact=number == total and clusters == 1 and experiment.radio.kind != "analog",
        tx_joules=tx_j,
        rx_joules=rx_j,
        idle_joules=idle_j,
        joules=tx_j + rx_j + idle_j,
        air_s=air_s,
    )
    planned = plan_only(experiment, "server", "aggregation.kind = server", only)
    return planned.model_copy(update={"backhaul_joules": costs.backhaul_j / experiment.rounds})
