"""Decides from predictions on a site's test rows whether a new model may replace the one in use."""

from dataclasses import dataclass
from typing import Any, TypeAlias

import numpy as np
import numpy.typing as npt

from protocol.arrays import Floats
from protocol.wire.class_counts import beats_majority

MIN_ROWS = 10
STANDARD_ERRORS = 2
"""How clear a difference has to be. Of two equally good models, one seems worse in about 2 % of the runs."""
Labels: TypeAlias = npt.NDArray[Any]


@dataclass(frozen=True)
class Verdict:
    """What a site has found out about a new model. The default lets it replace the old one."""

    is_poor: bool = False
    """Whether it is no better than a constant."""
    why_held: str = ""
    """Why the old model stays in use; empty if it does not."""


@dataclass(frozen=True, eq=False)
class Predictions:
    """True and predicted labels of some rows: texts for classes, or a matrix of numbers."""

    true: Labels
    predicted: Labels

    @property
    def are_classes(self) -> bool:
        """Whether the task is a classification."""
        return self.true.dtype.kind == "U"

    @property
    def errors(self) -> Floats:
        """For each row, 1 for a wrong class, or the mean squared error."""
        if self.are_classes:
            return np.asarray(self.true != self.predicted, np.float64)
        errors: Floats = np.square(self.true - self.predicted).mean(axis=1)
        return np.where(np.isnan(errors), np.inf, errors)

    def is_poor(self, *, has_class_weights: bool) -> bool:
        """Return whether a constant is at least as good; False if the rows are too few, or all alike."""
        _, sizes = np.unique(self.true, axis=0, return_counts=True)
        if len(self.true) < MIN_ROWS or len(sizes) < 2:
            return False
        if not self.are_classes:
            return bool(self.errors.mean() >= self.true.var(axis=0).mean())
        return not beats_majority(
            1 - self.errors.mean(),
            sizes.max() / sizes.sum(),
            self._balanced_accuracy() if has_class_weights else None,
        )

    def is_clearly_worse_than(self, other: "Predictions") -> bool:
        """Compare with other predictions of the same rows by a sign test, which for classes is McNemar's.

        Classes are also compared with equal weights: a constant has a high accuracy if one class is rare.
        """
        signs = (self.errors > other.errors).astype(np.float64) - (self.errors < other.errors)
        if self.are_classes:
            return _is_clearly_positive(signs) or _is_clearly_positive(signs * self._balancing_weights())
        return _is_clearly_positive(signs) and bool(self.errors.mean() > other.errors.mean())

    def __str__(self) -> str:
        if self.are_classes:
            return f"accuracy {1 - self.errors.mean():.3f}, balanced {self._balanced_accuracy():.3f}"
        return f"RMSE {np.sqrt(self.errors.mean()):.4g}"

    def _balanced_accuracy(self) -> float:
        return 1 - float(np.average(self.errors, weights=self._balancing_weights()))

    def _balancing_weights(self) -> Floats:
        _, classes, sizes = np.unique(self.true, return_inverse=True, return_counts=True)
        return 1 / sizes[classes]


def _is_clearly_positive(terms: Floats) -> bool:
    """Return whether a sum is larger than random signs of its terms would explain."""
    return bool(terms.sum() > STANDARD_ERRORS * np.sqrt(np.square(terms).sum()))
