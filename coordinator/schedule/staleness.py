"""The warning that asynchronous gossip waits as long as synchronous gossip would."""
# See docs/decisions/aggregation.md#asynchronous-gossip

from protocol.experiment.experiment import Experiment
from protocol.link.access.rhythm import training_s


def staleness_warnings(experiment: Experiment) -> list[str]:
    """Return a warning if no frame is late in simulated time, which alone decides whether it is awaited."""
    aggregation = experiment.aggregation
    is_asynchronous = aggregation.kind == "gossip" and aggregation.staleness_rounds and experiment.devices > 1
    if not is_asynchronous or experiment.runtime.clock == "wall":
        return []
    if experiment.radio.kind != "ideal" or _may_differ_in_speed(experiment):
        return []
    return [
        f"aggregation.staleness_rounds = {aggregation.staleness_rounds} hides no waiting: with the ideal "
        "radio and equal devices, no frame is late in simulated time, so all are awaited. For slow real "
        'links or hosts, set runtime.clock = "wall", or use aggregation.overlap_steps instead '
        "(hearsay docs networks)"
    ]


def _may_differ_in_speed(experiment: Experiment) -> bool:
    """Return whether the local steps of a round may take different simulated times on the devices."""
    training = experiment.training
    return (
        len(set(training_s(experiment))) > 1
        or experiment.device.compute == "measured"
        or training.is_timed
        or training.is_adaptive
        or bool(experiment.budget.limited)
    )
