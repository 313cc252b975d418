"""Whether a user wants to read the simulated time and energy of a run."""

from math import isfinite

from protocol.experiment.experiment import Experiment
from protocol.stored.formats.settings import was_default


def shows_simulated_costs(experiment: Experiment, *, at_sites: bool) -> bool:
    """Return whether printed output has simulated costs.

    Real sites have their own hardware, so there the costs count only if some setting asks for them.
    """
    aggregation = experiment.aggregation
    hardware = experiment.device.model_dump(exclude_defaults=True)
    return (
        not at_sites
        or experiment.radio.kind != "ideal"
        or bool(experiment.budget.limited)
        or any(not was_default(f"device.{name}", value) for name, value in hardware.items())
        or experiment.runtime.clock == "paced"
        or experiment.has_decisions
        or aggregation.kind == "auto"
        or isfinite(aggregation.round_deadline_air_s)
    )
