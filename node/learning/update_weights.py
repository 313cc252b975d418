"""Weighs devices by scaling their updates, so that mixing needs no weights of its own."""

import torch

from node.learning.model.flat_model import FlatModel
from protocol.experiment.experiment import Experiment


def scale_update_(model: FlatModel, start: torch.Tensor, *, parameters: float, statistics: float) -> None:
    """Multiply the change of x since `start` by one factor for parameters, and one for running statistics."""
    end = model.parameters.numel()
    for part, factor in ((slice(end), parameters), (slice(end, None), statistics)):
        if factor != 1:
            model.x[part].sub_(start[part]).mul_(factor).add_(start[part])


def averages_exactly(experiment: Experiment) -> bool:
    """Say whether each round is meant to end with the mean of all values over all devices."""
    aggregation = experiment.aggregation
    at_once = experiment.graph.kind == "complete" and aggregation.step == 1 and not experiment.links_change
    return experiment.codec.parameters == "all" and (
        aggregation.kind in ("tree", "ring", "server") or aggregation.is_secure or at_once
    )
