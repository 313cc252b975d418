"""Hardware of each device: costs of computing and communicating, and its budgets.

At frequency f a cycle takes 1 / f seconds and kappa f^2 joules (source:
protocol/link/budgets/energy_ledger.py).
"""

from dataclasses import dataclass
from enum import IntEnum
from functools import cached_property, lru_cache
from math import ceil

from protocol.experiment.base.per_device import PerDevice, numbers
from protocol.experiment.experiment import Experiment
from protocol.experiment.sections.radio import Device
from protocol.experiment.sized import sizes_of
from protocol.theory.caps import Budget
from protocol.theory.frequency import Processor, deadline_frequency, energy_optimal_hz

_UNCOUNTED_CYCLES = 2e6
"""Stands for `auto` until `with_flops` replaces it; before that, only radios and frequencies are read."""


class Drawn(IntEnum):
    """Quantities that may be random; changing a number changes the results of existing experiments."""

    CPU_HZ = 0
    CYCLES_PER_SAMPLE = 1
    SWITCHED_CAPACITANCE = 2
    TX_POWER_DBM = 3
    BUDGET_J = 4
    BUDGET_AIR_S = 5
    HARVEST_J = 6
    CAPACITY_J = 7


@dataclass(frozen=True)
class Hardware:
    """Hardware and budgets of one device."""

    cpu_hz: float
    cycles_per_sample: float
    switched_capacitance: float
    tx_power_dbm: float
    rx_power_w: float
    idle_power_w: float
    batch_size: float
    """Samples per local step, twice with SAM; with local epochs the mean over the batches of a pass."""
    local_steps: int
    """Local steps per round as set; 1 if the device chooses them, and 0 on a server without data."""
    budget_j: float
    """Energy budget for the run: the smaller of the device's own budget and its share of the run's."""
    budget_air_s: float
    """Simulated time by which the device must have finished."""
    tx_circuit_power_w: float = 0.0
    amplifier_efficiency: float = 1.0

    @cached_property
    def tx_power_w(self) -> float:
        """Power drawn while sending [W]: that of the circuits, and the radiated power over the efficiency."""
        radiated_w = float(10 ** ((self.tx_power_dbm - 30) / 10))
        return self.tx_circuit_power_w + radiated_w / self.amplifier_efficiency

    @cached_property
    def budget(self) -> Budget:
        """Both budgets for the whole run."""
        return Budget(energy_j=self.budget_j, air_s=self.budget_air_s)

    def compute_air_s(self, cycles: float) -> float:
        """Return the simulated seconds of processor cycles."""
        return cycles / self.cpu_hz

    def compute_j(self, cycles: float) -> float:
        """Return the joules of processor cycles."""
        return self.switched_capacitance * self.cpu_hz**2 * cycles

    @property
    def local_step_cycles(self) -> float:
        """Cycles of one local step."""
        return self.cycles_per_sample * self.batch_size

    @property
    def local_step_air_s(self) -> float:
        """Simulated seconds of one local step."""
        return self.compute_air_s(self.local_step_cycles)

    @property
    def local_step_j(self) -> float:
        """Joules of one local step."""
        return self.compute_j(self.local_step_cycles)

    def training_hz(self, device: Device, *, num_local_steps: int, air_s: float) -> float:
        """Return the frequency for local training, with air_s seconds until the exchange."""
        if device.frequency == "fixed":
            return self.cpu_hz
        kappa = self.switched_capacitance
        energy_optimal = energy_optimal_hz(kappa, idle_power_w=self.idle_power_w, max_hz=self.cpu_hz)
        lowest_hz = max(min(device.cpu_min_hz, self.cpu_hz), energy_optimal)
        processor = Processor(min_hz=lowest_hz, max_hz=self.cpu_hz, switched_capacitance=kappa)
        cycles = num_local_steps * self.local_step_cycles
        return deadline_frequency(processor, cycles=cycles, air_s=air_s)


@lru_cache(maxsize=8)  # every link of a device needs the slowest device
def fleet(experiment: Experiment) -> tuple[Hardware, ...]:
    """Return the hardware of every device; lists are in order of device, draws come from the seed."""
    device, budget, num_devices = experiment.device, experiment.budget, experiment.devices

    def of_each(quantity: PerDevice, which: Drawn) -> list[float]:
        return list(numbers(quantity, num_devices, seed=experiment.seed, which=which))

    training = experiment.training
    cycles = _UNCOUNTED_CYCLES if device.cycles_per_sample == "auto" else device.cycles_per_sample
    circuit_w = device.rx_power_w if device.tx_circuit_power_w == "auto" else device.tx_circuit_power_w
    share_j = budget.run_joules / num_devices
    sizes = list(sizes_of(experiment) or (training.batch_size,) * num_devices)
    sizes[: experiment.aggregation.num_base_stations] = [0] * experiment.aggregation.num_base_stations
    return tuple(
        Hardware(
            cpu_hz=cpu_hz,
            cycles_per_sample=cycles_per_sample,
            switched_capacitance=kappa,
            tx_power_dbm=tx_power_dbm,
            rx_power_w=device.rx_power_w,
            idle_power_w=device.idle_power_w,
            batch_size=training.gradients_per_step * size / ceil(size / training.batch_size) if size else 1,
            local_steps=training.steps_per_round(size, index) if size else 0,
            budget_j=share_j if budget.recharges else min(joules, share_j),
            budget_air_s=min(seconds, budget.run_seconds),
            tx_circuit_power_w=circuit_w,
            amplifier_efficiency=device.amplifier_efficiency if experiment.radio.kind == "digital" else 1.0,
        )
        for index, cpu_hz, cycles_per_sample, kappa, tx_power_dbm, joules, seconds, size in zip(
            range(num_devices),
            of_each(device.cpu_hz, Drawn.CPU_HZ),
            of_each(cycles, Drawn.CYCLES_PER_SAMPLE),
            of_each(device.switched_capacitance, Drawn.SWITCHED_CAPACITANCE),
            of_each(experiment.radio.tx_power_dbm, Drawn.TX_POWER_DBM),
            of_each(budget.joules, Drawn.BUDGET_J),
            of_each(budget.seconds, Drawn.BUDGET_AIR_S),
            sizes,
            strict=True,
        )
    )


def hardware(experiment: Experiment, device: int) -> Hardware:
    """Return the hardware of one device."""
    return fleet(experiment)[device]
