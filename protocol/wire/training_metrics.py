"""Metrics that were measured on the batches of training, such as a reward, and so are no test scores."""

from collections.abc import Collection, Mapping

IN_TRAINING = "in_training/"
"""Begins their names in a report."""


def recorded_name(score: str, names: Collection[str]) -> str:
    """Return the name under which a score is among the recorded metrics: of an evaluation, if there is one.

    An accuracy of training never stands in, since `accuracy` is also the score of scripts that name none.
    """
    stands_in = score not in names and score != "accuracy" and IN_TRAINING + score in names
    return IN_TRAINING + score if stands_in else score


def split_metrics(metrics: Mapping[str, float]) -> tuple[dict[str, float], dict[str, float]]:
    """Return the metrics of evaluations, and those of training."""
    training = {name: value for name, value in metrics.items() if name.startswith(IN_TRAINING)}
    return {name: value for name, value in metrics.items() if name not in training}, training
