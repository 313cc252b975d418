"""What a verdict reports of the models of a device: their scores, and whether joining has helped."""

from collections.abc import Mapping, Sequence
from functools import cached_property
from math import isfinite, sqrt

import torch
from torch import nn

from node.learning.data.source import Share
from node.learning.scoring import Scorer, is_clearly_positive, predict_labels, read_labels
from protocol.data.class_weights import balancing_offsets
from protocol.data.labels import IGNORED
from protocol.experiment.sections.learning import TaskSection
from protocol.wire.class_counts import BALANCED_ACCURACY
from protocol.wire.messages.validation import R2, Candidate, Finding

MIN_ROWS = 100
"""With fewer test rows, the standard error of an accuracy can exceed 0.05, which hides useful gains."""


class VerdictScores:
    """The scores and the finding of a verdict, on the test samples of one device."""

    def __init__(self, share: Share, task: TaskSection) -> None:
        self._share = share
        self._task = task
        self._scorer = Scorer(read_labels(share.test, task.kind), task.kind)
        self.num_rows = self._scorer.num_rows
        self.smallest_class = min(self._scorer.class_sizes, default=0)
        """The fewest test samples of a class that has any."""

    def errors_of(self, module: nn.Module, decision_offsets: Sequence[float] = ()) -> torch.Tensor:
        """Return the errors of a model."""
        predicted = predict_labels(module, self._share.test, self._task.kind, decision_offsets)
        return self._scorer.errors(predicted)

    @cached_property
    def _train_labels(self) -> torch.Tensor:
        return read_labels(self._share.train, self._task.kind)

    def own_offsets(self) -> tuple[float, ...]:
        """Return the decision offsets for a model that has learned this device's class frequencies."""
        classes = range(len(self._share.decision_offsets))
        return balancing_offsets(int((self._train_labels == k).sum()) for k in classes)

    def errors_of_constant(self) -> torch.Tensor:
        """Return the errors of the mean, or the most frequent label, of the training samples."""
        labels = self._train_labels
        if self._task.kind == "regression":
            return self._scorer.errors(labels.mean(0))
        return self._scorer.errors(labels[labels[:, 0] != IGNORED].mode(0).values)

    def scores(self, errors: Mapping[Candidate, torch.Tensor]) -> dict[str, dict[Candidate, float | None]]:
        """Return the score of each model by metric, beginning with the metric that `compare` tests."""
        balanced = self._task.favours_rare_classes
        means = {name: self._scorer.mean_error(one, balanced=balanced) for name, one in errors.items()}
        if self._task.kind == "regression":
            found = {"rmse": {name: sqrt(mean) for name, mean in means.items()}}
            if variance := self._scorer.variance:
                found[R2] = {name: 1 - mean / variance for name, mean in means.items()}
        else:
            metric = BALANCED_ACCURACY if balanced else "accuracy"
            found = {metric: {name: round(1 - mean, 12) for name, mean in means.items()}}
        return {
            metric: {name: score if isfinite(score) else None for name, score in scores.items()}
            for metric, scores in found.items()
        }

    def compare(self, joined: torch.Tensor, alone: torch.Tensor) -> Finding:
        """Return whether a paired test finds a gain or a loss against training alone."""
        weights = self._scorer.weights(balanced=self._task.favours_rare_classes)
        weights /= weights.sum()
        gains = (alone - joined) * weights
        if is_clearly_positive(gains):
            return "helped"
        if is_clearly_positive(-gains):
            return "hurt"
        effective_rows = (1 / weights.square().sum()).round()
        return "too few rows to tell" if effective_rows < MIN_ROWS else "no clear difference"
