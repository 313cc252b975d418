"""The reference for the metrics of a classifier."""

import warnings

from sklearn.metrics import accuracy_score, balanced_accuracy_score, f1_score


def scikit_scores(labels, predicted):
    with warnings.catch_warnings(action="ignore"):  # of classes that only one side has
        return {
            "accuracy": accuracy_score(labels, predicted),
            "balanced_accuracy": balanced_accuracy_score(labels, predicted),
            "macro_f1": f1_score(labels, predicted, average="macro"),
        }
