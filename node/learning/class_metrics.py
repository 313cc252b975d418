"""The metrics of a classifier, collected batch by batch.

scikit-learn's functions need all predictions at once, and take longer than a small model's whole evaluation.
"""

from collections.abc import Mapping, Sequence
from math import nan

import numpy as np
import torch

from protocol.arrays import Floats
from protocol.data.labels import IGNORED
from protocol.wire.class_counts import (
    MAX_CLASSES_EACH_ROUND,
    MAX_CLASSES_REPORTED,
    ROC_AUC,
    ClassCount,
    ClassReport,
    count_metrics,
    majority_accuracy,
)

MAX_PENDING = 2**20
"""Labels of tokens or pixels that are kept before they are counted; with more, there is no ROC AUC."""


class ClassMetrics(dict[str, float]):
    """Metrics by name, with the counts of the classes from which they follow."""

    def __init__(self, metrics: Mapping[str, float], counts: Sequence[ClassCount]) -> None:
        super().__init__(metrics)
        self.counts = tuple(counts)
        self.is_part = False

    def report(self, *, has_own_test: bool, is_last: bool) -> ClassReport | None:
        """Return what the device reports about the classes; None if all labels are ignored."""
        if not self.counts:
            return None
        fits = len(self.counts) <= (MAX_CLASSES_REPORTED if is_last else MAX_CLASSES_EACH_ROUND)
        counts = (self.counts if fits else ()) if has_own_test else None
        return ClassReport(
            majority_accuracy=majority_accuracy(self.counts), counts=counts, is_part=self.is_part
        )


class ClassTally:
    """The predictions of one evaluation. They are counted in bulk, since reading them waits for a GPU."""

    def __init__(self) -> None:
        self._pending: list[tuple[torch.Tensor, ...]] = []
        self._num_pending = self._num_classes = 0
        self._counts = np.zeros((3, 0), np.int64)
        self._auc: float | None = None

    def add(self, logits: torch.Tensor, labels: torch.Tensor) -> None:
        """Add logits of shape (num_samples, num_classes, ...) and indices of shape (num_samples, ...)."""
        self._num_classes = max(self._num_classes, logits.shape[1])
        columns = [labels, logits.argmax(1)]
        if self._num_classes == 2:  # ranks samples like the probability of class 1, but does not saturate
            columns.append(logits.diff(dim=1))
        if labels.ndim > 1:
            if self._num_pending > MAX_PENDING:
                self._count()
            self._num_pending += labels.numel()
            columns = [column.flatten() for column in columns]
        self._pending.append(tuple(columns))

    def metrics(self, total_loss: float) -> ClassMetrics:
        """Return the metrics, after the last batch."""
        self._count()
        counts: list[ClassCount] = [
            (k, row[0], row[1], row[2]) for k, row in enumerate(self._counts.T.tolist()) if any(row)
        ]
        number, _, correct = self._counts.sum(1).tolist()
        metrics = {"accuracy": correct / max(number, 1), "test_loss": total_loss / max(number, 1)}
        auc = {} if self._auc is None else {ROC_AUC: self._auc}
        return ClassMetrics(metrics | count_metrics(counts) | auc, counts)

    def _count(self) -> None:
        columns = [torch.cat(column).cpu() for column in zip(*self._pending, strict=False)]
        labels, predicted, earlier = columns[0].numpy(), columns[1].numpy(), self._counts
        counted = labels != IGNORED
        groups = labels[counted], predicted[counted], labels[labels == predicted]
        self._counts = np.array([np.bincount(group, minlength=self._num_classes) for group in groups])
        self._counts[:, : earlier.shape[1]] += earlier
        self._pending, self._num_pending, self._auc = [], 0, None
        if self._num_classes == 2 and not earlier.size and self._counts[0].all():
            scores = columns[2].detach().double().numpy().ravel()
            self._auc = _roc_auc(np.sort(scores[labels == 0]), np.sort(scores[labels == 1]))


def _roc_auc(negative: Floats, positive: Floats) -> float:
    """Return the share of pairs of sorted scores in which the positive one is higher; a tie counts half."""
    if np.isnan(negative[-1]) or np.isnan(positive[-1]):
        return nan
    below = negative.searchsorted(positive, "left") + negative.searchsorted(positive, "right")
    return int(below.sum()) / (2 * len(negative) * len(positive))
