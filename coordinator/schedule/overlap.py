"""The outer momentum that suits an exchange whose result arrives late."""
# See docs/decisions/0240-exchanges-can-overlap-training.md

from protocol.experiment.experiment import Experiment

HARMFUL_MOMENTUM = 0.9
"""That of DiLoCo's paper, and so of the method `diloco`."""
BETTER_MOMENTUM = "aggregation.outer_momentum = 0.7"


def has_high_momentum(experiment: Experiment) -> bool:
    """Say whether the outer momentum would amplify the delay of an overlapped exchange."""
    return experiment.correction == "outer" and experiment.aggregation.outer_momentum >= HARMFUL_MOMENTUM


def overlap_warnings(experiment: Experiment) -> list[str]:
    """Return a warning if an experiment overlaps its exchanges at such a momentum."""
    if not (experiment.overlap_steps and has_high_momentum(experiment)):
        return []
    return [
        f"aggregation.outer_momentum = {experiment.aggregation.outer_momentum:g} usually gives a worse model "
        f"with aggregation.overlap_steps; set {BETTER_MOMENTUM}"
    ]
