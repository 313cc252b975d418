"""Decides from predictions on a site's test rows whether a new model may replace the one in use."""

from dataclasses import dataclass
from math import inf
from pathlib import Path

import torch

from node.learning.scoring import Scorer, is_clearly_positive
from protocol.data.stored import DATA
from protocol.stored.site_models import model_in_use, snapshots
from protocol.wire.class_counts import beats_majority

MIN_ROWS = 10


@dataclass(frozen=True)
class Verdict:
    """What a site has found out about a new model. The default lets it replace the old one."""

    is_poor: bool = False
    """Whether it is no better than a constant."""
    why_held: str = ""
    """Why the old model stays in use; empty if it does not."""


def judge_script(folder: Path | None) -> Verdict:
    """Return the verdict on a script's new model, of which Hearsay does not know what it predicts."""
    if folder and snapshots(folder) and (model_in_use(folder) / DATA).exists():  # a script stores no schema
        return Verdict(why_held="it is that of a script, and may predict something else than the old one")
    return Verdict()


class Predictions:
    """The errors of one model on a site's test rows, in a classification or a regression."""

    def __init__(self, scorer: Scorer, predicted: torch.Tensor) -> None:
        self._scorer = scorer
        self._are_classes = scorer.kind == "classification"
        self.errors = scorer.errors(predicted).nan_to_num(nan=inf, posinf=inf)

    def is_poor(self, *, has_class_weights: bool) -> bool:
        """Return whether a constant is at least as good; False if the rows are too few, or all alike."""
        scorer = self._scorer
        if scorer.num_rows < MIN_ROWS or (scorer.labels == scorer.labels[0]).all():
            return False
        if not self._are_classes:
            return bool(self.errors.mean() >= scorer.variance)
        if scorer.labels.shape[1] > 1:  # with a class for each position, the rows have no majority class
            return False
        return not beats_majority(
            1 - float(self.errors.mean()),
            max(scorer.class_sizes) / scorer.num_rows,
            self._balanced_accuracy() if has_class_weights else None,
        )

    def is_clearly_worse_than(self, other: "Predictions") -> bool:
        """Compare with other predictions of the same rows by a sign test, which for classes is McNemar's.

        Classes are also compared with equal weights: a constant has a high accuracy if one class is rare.
        """
        signs = (self.errors > other.errors).double() - (self.errors < other.errors).double()
        if self._are_classes:
            balanced_signs = signs * self._scorer.weights(balanced=True)
            return is_clearly_positive(signs) or is_clearly_positive(balanced_signs)
        return is_clearly_positive(signs) and bool(self.errors.mean() > other.errors.mean())

    def __str__(self) -> str:
        if self._are_classes:
            return f"accuracy {1 - self.errors.mean():.3f}, balanced {self._balanced_accuracy():.3f}"
        return f"RMSE {self.errors.mean().sqrt():.4g}"

    def _balanced_accuracy(self) -> float:
        return 1 - self._scorer.mean_error(self.errors, balanced=True)
