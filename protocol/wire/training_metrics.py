"""Metrics that were measured on the batches of training, such as a reward, and so are no test scores."""

from collections.abc import Mapping

IN_TRAINING = "in_training/"
"""Begins their names in a report."""


def split_metrics(metrics: Mapping[str, float]) -> tuple[dict[str, float], dict[str, float]]:
    """Return the metrics of evaluations, and those of training."""
    training = {name: value for name, value in metrics.items() if name.startswith(IN_TRAINING)}
    return {name: value for name, value in metrics.items() if name not in training}, training
