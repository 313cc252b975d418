"""Whether a user wants to read the simulated time and energy of a run."""

from math import isfinite

from protocol.experiment.experiment import Experiment


def shows_simulated_costs(experiment: Experiment, *, at_sites: bool) -> bool:
    """Return whether printed output has simulated costs, and warnings about them.

    Real sites have their own hardware, so there the costs count only if some setting asks for them.
    """
    aggregation = experiment.aggregation
    return (
        not at_sites
        or experiment.radio.kind != "ideal"
        or bool(experiment.budget.limited)
        or bool(experiment.device.model_dump(exclude_defaults=True))
        or experiment.runtime.clock == "paced"
        or experiment.has_decisions
        or aggregation.kind == "auto"
        or isfinite(aggregation.round_deadline_air_s)
    )
