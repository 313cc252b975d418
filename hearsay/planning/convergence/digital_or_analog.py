"""Compares digital and analog gossip by their bounds, for the time that this run has."""

from math import inf, isfinite
from typing import Literal

from pydantic import ValidationError

from coordinator.network.network import lay_out
from coordinator.results.models import FrozenWithInf
from coordinator.schedule.epochs import Epochs
from coordinator.schedule.pricing.cost_from_snr import CostInputs
from hearsay.planning.convergence.bounds import noise_per_norm_sq
from hearsay.planning.convergence.setting import Setting
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment
from protocol.link.channel import frame_layout
from protocol.radio.hardware import fleet
from protocol.radio.packet_errors import PacketErrorTable
from protocol.theory.bounds import noise_gain
from protocol.theory.constants import Constants
from protocol.theory.gossip.contraction import consensus_rate
from protocol.theory.gossip.digital_or_analog import Candidate, Forecast, forecast

Scheme = Literal["digital", "analog"]


class DigitalOrAnalog(FrozenWithInf):
    """Forecasts for digital and analog gossip in the same time, and the noise limit of analog gossip."""

    air_s: float
    """The time budget; without one, the duration of this run."""
    digital_rounds: int
    digital_bound: float
    """B2 after these rounds; inf if it does not hold."""
    analog_rounds: int
    analog_bound: float
    """B3 after these rounds, with the noise power of the first round."""
    noise_power: float
    """nu^2 of the first round, mean over receivers and fades."""
    noise_power_at_most: float
    """nu^2 per round up to which B3 is lower than B2; 0 if digital is better in any case."""
    norm_sq_at_most: float
    """The same limit as a squared norm of the sent vector."""


def plan_digital_or_analog(
    setting: Setting, constants: Constants, tables: tuple[PacketErrorTable, ...]
) -> DigitalOrAnalog | None:
    """Compare digital and analog gossip; None if one of them is impossible, or neither bound holds."""
    training, gossip_steps = setting.training, setting.experiment.aggregation.gossip_steps
    budget_s = min(hardware.budget_air_s for hardware in fleet(setting.experiment))
    budget_s = budget_s if isfinite(budget_s) else setting.run.air_s
    busy_s = training.num_local_steps * max(
        hardware.local_step_air_s for hardware in fleet(setting.experiment)
    )
    forecasts: dict[Scheme, Forecast] = {}
    for scheme in ("digital", "analog"):
        other = _variant(setting.experiment, scheme, local_steps=training.num_local_steps)
        if other is None:
            return None
        try:
            network = lay_out(other, tables if scheme == "digital" else ())
        except BadInput:
            return None
        layout = frame_layout(other, setting.num_exchanged, setting.described.num_statistics)
        epochs = Epochs(other, network, CostInputs(other, layout, network, tables))
        per_norm_sq = noise_per_norm_sq(other, network) if scheme == "analog" else 0.0
        forecasts[scheme] = forecast(
            constants,
            training,
            Candidate(
                scheme=scheme,
                consensus_rate=consensus_rate(epochs.contraction(), num_gossip_steps=gossip_steps),
                round_cost=busy_s + epochs.first().event.air_s,
                noise_power=per_norm_sq * setting.described.parameters_norm_sq,
            ),
            budget=budget_s,
        )
    digital, analog = forecasts["digital"], forecasts["analog"]
    if digital.bound == analog.bound == inf:
        return None
    noise_power_at_most = 0.0
    if analog.bound < inf:
        gain = noise_gain(constants, training, consensus_rate=analog.candidate.consensus_rate)
        noise_power_at_most = max(0.0, analog.candidate.noise_power + (digital.bound - analog.bound) / gain)
    return DigitalOrAnalog(
        air_s=budget_s,
        digital_rounds=digital.num_rounds,
        digital_bound=digital.bound,
        analog_rounds=analog.num_rounds,
        analog_bound=analog.bound,
        noise_power=analog.candidate.noise_power,
        noise_power_at_most=noise_power_at_most,
        norm_sq_at_most=noise_power_at_most / per_norm_sq if per_norm_sq else inf,
    )


def _variant(experiment: Experiment, scheme: Scheme, *, local_steps: int) -> Experiment | None:
    """Return the experiment with gossip over this kind of radio; None if it is not a valid one."""
    table = experiment.model_dump()
    table["radio"]["kind"] = scheme
    table["aggregation"]["kind"] = "gossip"
    table["training"]["local_steps"] = local_steps
    if scheme == "analog":
        if experiment.radio.analog.payload != "models":
            return None  # B3 does not cover differences
        table["codec"]["kind"] = "float32"
    try:
        return Experiment.model_validate(table)
    except ValidationError:
        return None
