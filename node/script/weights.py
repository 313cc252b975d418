"""`training.device_weights` for scripts, which announce their number of samples to `join`."""

import reprlib
from contextlib import suppress
from operator import index
from typing import SupportsIndex

from node.learning.update_weights import averages_exactly
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment
from protocol.experiment.participation import learners
from protocol.wire.messages.from_coordinator import Start


def _is_weighted(experiment: Experiment) -> bool:
    return experiment.training.device_weights == "samples" and experiment.aggregation.kind != "none"


def checked_size(experiment: Experiment, num_samples: object, *, has_state: bool) -> int:
    """Return the training samples that the script has announced, or else 1; raises BadInput."""
    if has_state and experiment.aggregation.is_secure:
        raise BadInput(
            "hearsay.join: optimiser_state cannot be combined with aggregation.secure, whose fixed-point "
            "numbers would round small moments to zero; leave it out"
        )
    if has_state and _is_weighted(experiment) and not averages_exactly(experiment):
        raise BadInput(
            "hearsay.join: with training.device_weights = samples, optimiser_state needs an exact mean in "
            "each round; use a server, a tree or a complete graph, or equal weights"
        )
    if num_samples is None and not _is_weighted(experiment):
        return 1
    return as_size(num_samples)


def as_size(num_samples: object) -> int:
    """Return the argument `num_samples` of `join`; raises BadInput unless it is a positive integer."""
    with suppress(TypeError):
        if isinstance(num_samples, SupportsIndex) and 0 < index(num_samples) < 2**53:
            return index(num_samples)
    raise BadInput(
        f"hearsay.join: num_samples = {reprlib.repr(num_samples)}: training.device_weights needs a positive "
        "integer; pass num_samples=len(dataset) to join or to the callback"
    )


def device_weight(experiment: Experiment, device: int, start: Start) -> float:
    """Return the device's samples over their mean, as they were when the run began."""
    if not _is_weighted(experiment) or device not in learners(experiment):
        return 1.0
    return start.num_samples[device] * len(learners(experiment)) / sum(start.num_samples)
