"""Scores predictions sample by sample, so that a paired test can compare two models on the same samples.

Labels and predictions are float64 matrices on the CPU, with a row for each sample. `kind` is the task:
"classification", "multilabel" or "regression".
"""

from collections.abc import Sequence

import torch
from torch import nn

from node.learning.inputs import forward
from node.learning.model.modes import evaluating
from node.learning.source import SampleSource
from node.learning.supervised import with_offsets
from protocol.data.labels import IGNORED
from protocol.host.progress import report_progress

STANDARD_ERRORS = 2
"""How clear a difference has to be. Of two equally good models, one seems worse in about 2 % of the runs."""


class Scorer:
    """Compares predictions with the true labels of some samples. It leaves out samples without a class."""

    def __init__(self, labels: torch.Tensor, kind: str) -> None:
        self.kind = kind
        self.is_scored = (labels[:, 0] != IGNORED) | (kind != "classification")
        self.labels = labels[self.is_scored]
        self.num_rows = len(self.labels)

    def errors(self, predicted: torch.Tensor) -> torch.Tensor:
        """Return each sample's share of wrong labels, or its mean squared error. One row is a constant."""
        predicted = predicted.expand(len(self.is_scored), -1)[self.is_scored]
        if self.kind == "regression":
            return (predicted - self.labels).square().mean(1)
        return (predicted != self.labels).double().mean(1)

    def weights(self, *, balanced: bool) -> torch.Tensor:
        """Return the weight of each sample: 1, or if balanced, the inverse of the size of its class."""
        weights = torch.ones(self.num_rows, dtype=torch.float64)
        if balanced and self.kind == "classification":
            _, classes, sizes = torch.unique(self.labels[:, 0], return_inverse=True, return_counts=True)
            weights /= sizes[classes]
        return weights

    def mean_error(self, errors: torch.Tensor, *, balanced: bool) -> float:
        """Return the mean error over the samples, or if balanced, over the classes."""
        weights = self.weights(balanced=balanced)
        return float(errors @ (weights / weights.sum()))

    @property
    def class_sizes(self) -> list[int]:
        """The number of samples of each class that has any. A regression counts as one class."""
        if self.kind == "classification":
            sizes = torch.unique(self.labels[:, 0], return_counts=True)[1]
        elif self.kind == "multilabel":
            sizes = torch.cat([self.labels.sum(0), (1 - self.labels).sum(0)])
        else:
            return [self.num_rows]
        return [int(size) for size in sizes if size > 0]

    @property
    def variance(self) -> float:
        """The variance of the labels, which is the mean squared error of the best constant."""
        return float(self.labels.var(0, correction=0).mean())


def is_clearly_positive(differences: torch.Tensor) -> bool:
    """Return whether the sum of paired differences is larger than random signs would explain.

    This is the normal approximation of a paired permutation test; for accuracy, it is McNemar's test.
    """
    return bool(differences.sum() > STANDARD_ERRORS * differences.norm())


def read_labels(samples: SampleSource, kind: str) -> torch.Tensor:
    """Return the true labels of all samples."""
    batches = []
    for _, y in samples.in_batches():
        batches.append(_as_matrix(y, kind))
        report_progress()
    return torch.cat(batches)


@torch.no_grad()
def predict_labels(
    module: nn.Module, samples: SampleSource, kind: str, decision_offsets: Sequence[float] = ()
) -> torch.Tensor:
    """Return the predictions of a model. With offsets, it chooses among the classes that have one."""
    batches = []
    with evaluating(module):
        for x, _ in samples.in_batches():
            outputs = with_offsets(forward(module, x), decision_offsets)
            batches.append(_as_matrix(outputs > 0 if kind == "multilabel" else outputs, kind))
            report_progress()
    return torch.cat(batches)


def _as_matrix(values: torch.Tensor, kind: str) -> torch.Tensor:
    """Return labels or outputs with a row for each sample; logits and probabilities become classes."""
    if kind == "classification" and values.is_floating_point():
        values = values.argmax(1)
    return values.reshape(len(values), -1).cpu().double()
