"""Simulates a run with a server and budgets: devices leave by the rule of real ones, at expected costs."""

from collections.abc import Sequence
from dataclasses import dataclass
from math import inf

import numpy as np

from coordinator.schedule.cost_estimate import estimate_server_costs
from coordinator.schedule.pricing.cost_from_snr import CostInputs
from coordinator.schedule.pricing.server.replay import ServerReplay, num_replayed_rounds
from protocol.experiment.participation import SERVER
from protocol.link.budgets.step_rule import RunningMean, StepRule
from protocol.radio.hardware import fleet
from protocol.theory.caps import Binding, Budget


@dataclass
class Account:
    """What a device has spent so far, and whether it has left."""

    rule: StepRule
    max_energy_j: float
    """Worst case of one exchange, without idling."""
    most_steps: float = inf
    """Local steps that its privacy budget allows."""
    joules: float = 0.0
    air_s: float = 0.0
    steps: int = 0
    rounds: int = 0
    """Rounds in which it was present, sampled or not."""
    stopped_by: Binding | None = None

    def train(self, round_: int, *, trains: bool, times: int) -> tuple[int, float]:
        """Charge the local steps of so many equal rounds; return the steps and the seconds of one.

        As a real device does, it then decides whether this round is its last one.
        """
        rule, own = self.rule, self.rule.hardware
        covered = rule.covered_steps(round_, self._left, self.max_energy_j, own.local_steps)
        steps = int(min(covered, (self.most_steps - self.steps) / times)) if trains else 0
        hz, cycles = rule.cpu_hz(round_, self._left, covered), steps * own.local_step_cycles
        self.steps += times * steps
        self.rounds += times
        self._spend(times * own.switched_capacitance * hz**2 * cycles, times * cycles / hz)
        if round_ + times < rule.experiment.rounds:
            self.needs(rule.reserve(2, self.max_energy_j))
            if own.local_steps and not covered:
                steps_s = own.local_steps * own.local_step_air_s
                self.stopped_by = self.stopped_by or ("seconds" if self._left.air_s < steps_s else "joules")
        return steps, cycles / hz

    def exchange(self, radio_j: float, air_s: float, *, times: int) -> None:
        """Charge so many equal exchanges; air_s: from the end of the local steps to that of the round."""
        rule = self.rule
        self._spend(times * radio_j, times * air_s)
        rule.exchange_j.see(radio_j + rule.hardware.idle_power_w * max(air_s, 0.0))
        rule.exchange_air_s.see(max(air_s, 0.0))
        if self.rounds < rule.experiment.rounds:
            self.needs(rule.reserve(1, self.max_energy_j))

    def needs(self, needed: Budget) -> None:
        """Let the device leave if less than this is left."""
        if self._left.energy_j < needed.energy_j:
            self.stopped_by = self.stopped_by or "joules"
        elif self._left.air_s < needed.air_s:
            self.stopped_by = self.stopped_by or "seconds"

    @property
    def _left(self) -> Budget:
        own = self.rule.hardware
        return Budget(energy_j=own.budget_j - self.joules, air_s=own.budget_air_s - self.air_s)

    def _spend(self, joules: float, air_s: float) -> None:
        own = self.rule.hardware
        self.joules = min(self.joules + joules + own.idle_power_w * air_s, own.budget_j)
        self.air_s = min(self.air_s + air_s, own.budget_air_s)


def rehearse_server(inputs: CostInputs, most_steps: Sequence[int] = ()) -> list[Account]:
    """Simulate all rounds until the server leaves; raises BadInput if a budget does not allow one round.

    most_steps: local steps that the privacy budget of each device allows; empty: any number.
    """
    experiment, replay, estimates = inputs.experiment, ServerReplay(inputs), estimate_server_costs(inputs)
    accounts = []
    for device, own in enumerate(fleet(experiment)):
        expected = map(RunningMean, (estimates[device].exchange_j, 0.0, estimates[device].exchange_air_s))
        rule, max_energy_j = StepRule(experiment, own, *expected), replay.max_energy_j(device)
        accounts.append(Account(rule, max_energy_j, most_steps[device] if most_steps else inf))
        accounts[device].needs(rule.reserve(1, max_energy_j))
    clocks_s, replayed, done = np.zeros(experiment.devices), 0, 0
    while done < experiment.rounds and not accounts[SERVER].stopped_by:
        # Late rounds stand for several, which keeps the relative error of a departure constant.
        times = min(1 + done // num_replayed_rounds(experiment), experiment.rounds - done)
        replay.present = {device for device, account in enumerate(accounts) if not account.stopped_by}
        training, senders, ready_s = set(replay.training(replayed)), [], clocks_s.copy()
        for device in replay.present:
            steps, busy_s = accounts[device].train(done, trains=device in training, times=times)
            ready_s[device] += busy_s
            if steps or (device in training and not experiment.training.local_steps):
                senders.append(device)
        before_j = replay.spent_j
        clocks_s = replay.exchange(replayed, ready_s, senders)
        radio_j, exchange_s = replay.spent_j - before_j, clocks_s - ready_s
        for device in replay.present:
            accounts[device].exchange(float(radio_j[device]), float(exchange_s[device]), times=times)
        replayed, done = replayed + 1, done + times
    return accounts
