"""Counts of each class in a test set, and the metrics that follow from them as in scikit-learn."""

from collections.abc import Sequence
from statistics import fmean
from typing import TypeAlias

from pydantic import NonNegativeInt

from protocol.wire.messages.base import Message

BALANCED_ACCURACY, MACRO_F1, ROC_AUC = "balanced_accuracy", "macro_f1", "roc_auc"
CLASS_METRICS = {BALANCED_ACCURACY: "balanced accuracy", MACRO_F1: "macro F1", ROC_AUC: "ROC AUC"}
"""Metrics that a classification has besides accuracy and loss, with their titles."""
MAX_CLASSES_EACH_ROUND = 32
"""Counts of more classes would dominate the log, so only a device's last report has them."""
MAX_CLASSES_REPORTED = 2500
"""Counts of more classes may exceed the size limit of a control message."""
ROUNDING = 1e-12
"""A mean of equal accuracies may exceed them by rounding."""
USEFUL_BALANCED_ACCURACY = 0.6
"""Clearly above that of a constant, which is at most 0.5."""

ClassCount: TypeAlias = tuple[NonNegativeInt, NonNegativeInt, NonNegativeInt, NonNegativeInt]
"""The index of a class, and its numbers of labels, predictions and correct predictions."""


class ClassReport(Message):
    """The classes in one evaluation of a classifier."""

    majority_accuracy: float
    """Accuracy of always predicting the most frequent class of the test set."""
    counts: tuple[ClassCount, ...] | None = None
    """None for a common test set, which needs no pooling; empty if there are too many classes."""
    is_part: bool = False
    """Whether the device has scored only its part of a common test set, so that it compares with no other."""


def count_metrics(counts: Sequence[ClassCount]) -> dict[str, float]:
    """Return the mean recall of the classes with labels, and the mean F1 of those that occur at all."""
    recalls = [correct / labels for _, labels, _, correct in counts if labels]
    f1 = [2 * correct / total for _, labels, predicted, correct in counts if (total := labels + predicted)]
    return {BALANCED_ACCURACY: fmean(recalls), MACRO_F1: fmean(f1)} if recalls else {}


def majority_accuracy(counts: Sequence[ClassCount]) -> float:
    """Return the share of the most frequent class among the labels."""
    sizes = [labels for _, labels, _, _ in counts]
    return max(sizes, default=0) / max(sum(sizes), 1)


def beats_majority(accuracy: float, baseline: float, balanced_accuracy: float | None = None) -> bool:
    """Return whether a classifier is better than always predicting the most frequent class.

    Args:
        accuracy: The accuracy of the classifier.
        baseline: The share of the most frequent class.
        balanced_accuracy: Given if class weights trade accuracy for the recall of rare classes.
    """
    if balanced_accuracy is not None and balanced_accuracy >= USEFUL_BALANCED_ACCURACY and baseline < 1:
        return True
    return bool(accuracy > baseline + ROUNDING)
