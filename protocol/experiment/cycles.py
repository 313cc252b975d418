"""Cycles per sample from the operations that the model needs."""

from protocol.experiment.experiment import Experiment
from protocol.experiment.files.inactive import defaults, flat, inactive
from protocol.experiment.sections.radio import USUAL_CYCLES

MAX_FACTOR = 10
"""By how much the default may be off without a warning."""
_OF_COSTS = (
    "aggregation.round_deadline_air_s",
    "aggregation.staleness_rounds",
    "budget.",
    "device.",
    "policy.",
    "radio.access",
    "radio.bandwidth_hz",
    "radio.doppler_hz",
    "radio.duty_cycle",
    "radio.grid",
    "radio.phy.",
    "radio.rate",
    "radio.side_information",
)
"""Beginnings of the keys that a user changes only for the sake of simulated time or energy."""


def needs_flops(experiment: Experiment) -> bool:
    """Say whether operations are counted: to use them, or to check the default."""
    is_open = experiment.device.cycles_per_sample in ("auto", USUAL_CYCLES)
    return is_open and inactive(experiment, "device.cycles_per_sample") is None


def with_flops(experiment: Experiment, flops_per_sample: float) -> Experiment:
    """Return the experiment with a number in place of `auto`."""
    device = experiment.device
    if device.cycles_per_sample != "auto":
        return experiment
    counted = device.model_copy(update={"cycles_per_sample": flops_per_sample / device.flops_per_cycle})
    return experiment.model_copy(update={"device": counted})


def cycles_warnings(
    experiment: Experiment, flops_per_sample: float, *, wants_costs: bool = False
) -> list[str]:
    """Return a warning if the default is far from what was counted; flops_per_sample: 0 if nothing was.

    The default is far too high for every small model. The built-in trainer warns of that only if the user
    has asked for costs: by a command (wants_costs), or by a setting.
    """
    ratio = flops_per_sample / USUAL_CYCLES
    if experiment.device.cycles_per_sample != USUAL_CYCLES or not ratio:
        return []
    if experiment.device.compute == "wall":
        return []
    is_wanted = wants_costs or experiment.has_script or _concerns_costs(experiment)
    is_too_high = ratio < 1 / MAX_FACTOR and is_wanted
    if not (is_too_high or ratio > MAX_FACTOR):
        return []
    return [
        f"device.cycles_per_sample = {USUAL_CYCLES:,.0f}, but a sample takes {flops_per_sample:,.0f} "
        f'operations: time and joules of computing are too {"low" if ratio > 1 else "high"}; set it to "auto"'
    ]


def _concerns_costs(experiment: Experiment) -> bool:
    """Say whether a setting has been changed that shapes simulated time or energy, or depends on them."""
    usual = defaults()
    changed = (key for key, value in flat(experiment).items() if value != usual[key])
    return (
        experiment.aggregation.kind == "auto"
        or experiment.runtime.clock == "paced"
        or any(key.startswith(_OF_COSTS) for key in changed)
    )
