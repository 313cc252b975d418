"""The simulated clock of a device, and the energy that it spends."""

from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import replace
from math import inf
from typing import Any

from node.learning.training import Trained
from node.radio.harvest import create_battery
from node.radio.real_time_clock import WallTimeClock, create_clock
from protocol.experiment.experiment import Experiment
from protocol.link.access.medium_access import waiting_power_w
from protocol.link.budgets.energy_ledger import Ledger
from protocol.radio.hardware import hardware
from protocol.theory.caps import Budget


class Meter:
    """Tracks the simulated time and the energy of one device. Each round's costs go into a `Ledger`."""

    def __init__(self, experiment: Experiment, device: int) -> None:
        self.hardware = hardware(experiment, device)
        self._radio = experiment.radio
        self._sleep_power_w = experiment.device.sleep_power_w
        self._measures_cycles = experiment.device.compute == "measured"
        self._keeps_time = experiment.runtime.clock != "wall"
        self.pacer = create_clock(experiment)
        self.wall_time = self.pacer if isinstance(self.pacer, WallTimeClock) else None
        """The same clock, if it measures the time of computing."""
        self.air_s = 0.0
        """The simulated time [s]."""
        self.until_air_s = inf
        """The simulated time at which the time budget or the energy for idling ends. No frame ends later."""
        self.is_out_of_time = False
        """Whether the device has left out a transmission because there was no time left for it."""
        self.overlap = (0.0, 0)
        """The simulated duration of the last exchange [s], and how many of the next steps ran during it."""
        self.ledger = Ledger(self.hardware)
        """The costs of the current round."""
        self.spent_before_j = 0.0
        """The energy spent before the current round [J]."""
        self._cycles_aside = 0.0
        self.aside = Budget(energy_j=0.0, air_s=0.0)
        """What plans must leave of the budgets for computing that is not known in advance."""
        self.battery = create_battery(experiment, device)
        """None unless the device harvests energy. node/rounds/features/recharging.py charges it."""

    def state_dict(self) -> dict[str, Any]:
        """Return the clock and the energy spent."""
        state: dict[str, Any] = {
            "air_s": self.air_s,
            "spent_j": self.spent_j,
            "until_air_s": self.until_air_s,
            "is_out_of_time": self.is_out_of_time,
        }
        if self.overlap[1]:
            state["overlap"] = list(self.overlap)
        if self._cycles_aside:
            state["cycles_aside"] = self._cycles_aside
        return state

    def load_state_dict(self, state: Mapping[str, Any]) -> None:
        """Continue from a checkpoint."""
        self.rewind(state["air_s"], state["spent_j"])
        self.pacer.restart(self.air_s)
        self.until_air_s, self.is_out_of_time = state["until_air_s"], state["is_out_of_time"]
        self.overlap = tuple(state.get("overlap", (0.0, 0)))
        self.set_aside(state.get("cycles_aside", 0.0))

    @property
    def spent_j(self) -> float:
        """The energy that the device has spent since the start of the run [J]."""
        return self.spent_before_j + self.ledger.total_j

    def begin_round(self, *, is_awake: bool) -> None:
        """Start counting the costs of a new round. A device that is not awake idles at its sleep power."""
        self.spent_before_j += self.ledger.total_j
        own = self.hardware if is_awake else replace(self.hardware, idle_power_w=self._sleep_power_w)
        self.ledger = Ledger(own)

    @contextmanager
    def reopening(self, ledger: Ledger) -> Iterator[None]:
        """Add the time and energy costs in this context to `ledger`, the record of an earlier round."""
        current, before_j = self.ledger, ledger.total_j
        self.ledger = ledger
        try:
            yield
        finally:
            self.spent_before_j += ledger.total_j - before_j
            self.ledger = current

    def catch_up(self, air_s: float, spent_j: float) -> None:
        """Advance the clock and the energy spent to at least these values when the device rejoins a run."""
        self.air_s, self.spent_before_j = max(self.air_s, air_s), max(self.spent_j, spent_j)
        self.pacer.restart(self.air_s)

    def rewind(self, air_s: float, spent_before_j: float | None = None) -> None:
        """Set the simulated clock, and optionally the energy of earlier rounds, without adding costs."""
        self.air_s = air_s
        if spent_before_j is not None:
            self.spent_before_j = spent_before_j

    def advance_clock(self, air_s: float) -> None:
        """Set the simulated clock, and charge the idle power for the time that has passed."""
        if self._keeps_time:
            self.ledger.charge_idle(air_s - self.air_s)
            self.air_s = air_s

    def compute(self, trained: Trained | None, cpu_hz: float | None = None) -> bool:
        """Charge the time and energy of local training; return False if this meter does not count them.

        cpu_hz: the processor frequency [Hz]; None: full speed.
        """
        if trained is None or not self._keeps_time or self.wall_time:
            return False
        own = self.hardware
        modelled = own.cycles_per_sample * trained.samples if trained.cycles is None else trained.cycles
        cycles = own.cpu_hz * trained.processor_s if self._measures_cycles else modelled
        before_s = self.ledger.compute_air_s
        self.ledger.compute(cycles, cpu_hz)
        end_air_s = self.air_s + self.ledger.compute_air_s - before_s
        exchange_air_s, num_steps = self.overlap
        if num_steps and trained.local_steps:
            self.overlap = (0.0, 0)
            share = min(1.0, num_steps / trained.local_steps)
            end_air_s = max(self.air_s, end_air_s - min(exchange_air_s, share * (end_air_s - self.air_s)))
        self.advance_clock(end_air_s)
        return True

    def set_aside(self, cycles: float) -> None:
        """Reserve time and energy in the budgets for `cycles` CPU cycles, unless more is reserved."""
        self._cycles_aside = max(self._cycles_aside, cycles)
        self.aside = self._cost(self._cycles_aside)

    def can_compute(self, cycles: float, reserved: Budget) -> bool:
        """Return whether the time and energy budgets and the battery cover `cycles` plus `reserved`."""
        cost, own = self._cost(cycles), self.hardware
        charge_j = self.battery.level_j - self.ledger.total_j if self.battery else inf
        has_energy = cost.energy_j + reserved.energy_j <= min(own.budget_j - self.spent_j, charge_j)
        return has_energy and self.air_s + cost.air_s + reserved.air_s <= own.budget_air_s

    def _cost(self, cycles: float) -> Budget:
        own = self.hardware
        air_s = own.compute_air_s(cycles)
        return Budget(energy_j=own.compute_j(cycles) + own.idle_power_w * air_s, air_s=air_s)

    def record_overlap(self, exchange_air_s: float, num_steps: int) -> None:
        """Record that the next `num_steps` local steps overlap with a model exchange of this duration [s]."""
        self.overlap = (exchange_air_s, num_steps)

    def charge_extra(self, extra_s: float, extra_j: float) -> None:
        """Charge the time and the energy that a policy has added to this round."""
        if self._keeps_time:
            self.ledger.extra_air_s += extra_s
            self.ledger.extra_j += extra_j
            self.advance_clock(self.air_s + extra_s)

    def charge_wall_time(self, cpu_hz: float | None = None, *, is_idle: bool = False) -> None:
        """With `device.compute = "wall"`, charge the time since the last call or exchange as computing."""
        if not self.wall_time:
            return
        wall_s = self.wall_time.lap_wall_s()
        if is_idle:
            self.advance_clock(self.air_s + wall_s)
            return
        before_s = self.ledger.compute_air_s
        self.ledger.compute(self.hardware.cpu_hz * wall_s, cpu_hz)
        self.advance_clock(self.air_s + self.ledger.compute_air_s - before_s)

    @contextmanager
    def communicating(self) -> Iterator[None]:
        """Enclose messages between two exchanges, whose wall-clock time is no computing."""
        self.charge_wall_time()
        yield
        if self.wall_time:
            self.wall_time.lap_wall_s()

    def charge_coding(self, cycles: float) -> None:
        """Charge the time and energy of compressing, at full speed; the clock stops at the time budget."""
        if self._keeps_time:
            self.ledger.compute(cycles)
            end_air_s = min(self.air_s + self.hardware.compute_air_s(cycles), self.hardware.budget_air_s)
            self.advance_clock(max(end_air_s, self.air_s))

    def reserve(self, max_energy_j: float, partners: Collection[int]) -> None:
        """Set `until_air_s`, the simulated time by which the device must stop transmitting.

        Until then, its energy budget covers waiting for `partners` and one exchange that costs
        `max_energy_j`.
        """
        own = self.ledger.hardware
        spare_j = max(own.budget_j - self.spent_j - max_energy_j, 0.0)
        waiting_w = waiting_power_w(self._radio, own) if partners else own.idle_power_w
        idle_s = spare_j / waiting_w if waiting_w else inf
        self.until_air_s = min(own.budget_air_s, self.air_s + idle_s)

    def can_send_until(self, air_s: float) -> bool:
        """Return whether a transmission that ends at air_s can be sent; if not, set `is_out_of_time`."""
        self.is_out_of_time = self.is_out_of_time or air_s > self.until_air_s
        return air_s <= self.until_air_s

    def forget_missed_transmissions(self) -> None:
        """Clear `is_out_of_time`, so that transmissions skipped for lack of time do not end the run."""
        self.is_out_of_time = False
