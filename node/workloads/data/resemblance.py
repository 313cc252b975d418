"""Measures how much the labels of two samples differ, for classes and numbers alike."""

from dataclasses import dataclass
from math import sqrt

import numpy as np

from node.workloads.data.reader import Array
from protocol.data.labels import LabelKind
from protocol.partition import Indices

MIN_PAIRS = 20
STANDARD_ERRORS = 4
"""A chance result beyond this is rare enough for a warning that every run may give."""


@dataclass(frozen=True, eq=False)
class Labels:
    """The label of each row: the index of its class, or its rank in [0, 1], which no outlier dominates."""

    values: Array
    are_classes: bool

    @classmethod
    def of(cls, labels: Array, wanted: LabelKind) -> "Labels":
        """Return the labels of a reader; of several outputs, the first stands for all."""
        first = labels.reshape(len(labels), -1)[:, 0]
        if wanted == "numbers" or (wanted == "auto" and labels.dtype.kind == "f"):
            return cls(ranks(first), are_classes=False)
        return cls(np.unique(first, return_inverse=True)[1], are_classes=True)

    def differences(self, rows: Indices, others: Indices) -> Array:
        """Return the error of predicting each row by another one; the two shapes broadcast."""
        difference = self.values[rows] - self.values[others]
        return np.asarray(difference != 0 if self.are_classes else difference**2, np.float64)


def ranks(x: Array) -> Array:
    """Return the ranks of some values in [0, 1]; equal values share their mean rank."""
    _, places, sizes = np.unique(x, return_inverse=True, return_counts=True)
    return np.asarray((sizes.cumsum() - sizes / 2)[places] / len(x))


def is_clearly_smaller(errors: Array, others: Array, ratio: float) -> bool:
    """Return whether paired errors are below a fraction of the others, and not by chance."""
    if len(errors) < MIN_PAIRS:
        return False
    gains = others - errors
    is_significant = gains.mean() > STANDARD_ERRORS * gains.std() / sqrt(len(gains))
    return bool(is_significant and errors.mean() < ratio * others.mean())
