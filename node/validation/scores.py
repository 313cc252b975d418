"""What a verdict reports of the models of a device: their scores, and which of two is clearly better."""

# See docs/decisions/data.md#the-verdict

from collections.abc import Iterable, Mapping, Sequence
from functools import cached_property
from math import isfinite, sqrt

import scipy
import torch
from torch import nn

from node.learning.inputs import forward
from node.learning.model.modes import evaluating
from node.learning.scoring import STANDARD_ERRORS, Scorer, is_clearly_positive, predict_labels, read_labels
from node.learning.source import SampleSource, Share
from node.validation.site_scaling import fitted_labels
from protocol.data.class_weights import balancing_offsets
from protocol.data.labels import IGNORED
from protocol.experiment.sections.learning import TaskSection
from protocol.partition import Indices
from protocol.wire.class_counts import BALANCED_ACCURACY
from protocol.wire.messages.validation import R2, Candidate, Finding

MIN_ROWS = 100
"""With fewer test rows, the standard error of an accuracy can exceed 0.05, which hides useful gains."""
MIN_GROUPS = 10
MIN_PROBABILITY_ROWS = 50
"""On fewer rows, only better labels can put a personal model into use."""
BRIER_OF_MISTAKE = 2
"""An overconfident model wins on each row until it errs, so its total gain must exceed one such mistake."""
MIN_GAIN = 0.05
"""A personal model must lower the validation error by this share, since these rows also chose its round."""
NUM_BLOCKS = 20
"""Rows without groups count in so many consecutive blocks, since neighbours in a file are often alike."""
LARGE_FACTOR = 5
"""Errors that differ by more than this factor are not put down to the choice of a few groups."""


def is_clearly_better(errors: torch.Tensor, others: torch.Tensor, groups: torch.Tensor | None = None) -> bool:
    """Return whether a model has clearly smaller errors than another. A model with NaN is never better.

    The gains are added up in each group, and these sums must pass `is_clearly_positive`. That takes at least
    five groups or rows. With any number of them, it suffices that Student's t-test of the rows finds the
    other model's errors more than `LARGE_FACTOR` times as large.

    Args:
        errors: The weighted error of each row, shape (num_rows,).
        others: Those of the other model.
        groups: The group of each row, counted from 0. None if rows have no groups.
    """
    if not errors.isfinite().all() or not others.isfinite().all():
        return bool(errors.isfinite().all())
    num_rows = len(errors)
    if num_rows < 2:
        return False
    if groups is None:
        groups = torch.arange(num_rows) * min(NUM_BLOCKS, num_rows) // num_rows
    if is_clearly_positive(torch.bincount(groups, others - errors)):
        return True
    excess = others - LARGE_FACTOR * errors
    critical = float(scipy.special.stdtrit(num_rows - 1, scipy.special.ndtr(STANDARD_ERRORS)))
    return bool(excess.mean() > critical * excess.std() / sqrt(num_rows))


class VerdictScores:
    """Compares models on some held-out samples of one device."""

    def __init__(
        self, share: Share, task: TaskSection, samples: SampleSource, groups: Indices | None = None
    ) -> None:
        self._share = share
        self._task = task
        self._samples = samples
        self._scorer = Scorer(read_labels(samples, task.kind), task.kind)
        self._groups = None if groups is None else torch.from_numpy(groups)[self._scorer.is_scored]
        weights = self._scorer.weights(balanced=task.favours_rare_classes)
        self._weights = weights / weights.sum()
        self.num_rows = self._scorer.num_rows
        self.smallest_class = min(self._scorer.class_sizes, default=0)
        """The fewest samples of a class that has any."""

    def errors_of(self, module: nn.Module, decision_offsets: Sequence[float] = ()) -> torch.Tensor:
        """Return the errors of a model."""
        return self.errors_of_labels(predict_labels(module, self._samples, self._task.kind, decision_offsets))

    def errors_of_labels(self, predicted: torch.Tensor) -> torch.Tensor:
        """Return the errors of some predictions."""
        return self._scorer.errors(predicted)

    @cached_property
    def _train_labels(self) -> torch.Tensor:
        return fitted_labels(self._share, self._share.train, self._task.kind)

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

    @torch.no_grad()
    def brier_scores(self, module: nn.Module) -> torch.Tensor | None:
        """Return the squared error of each row's probabilities; None unless these can be judged."""
        labels = self._scorer.labels
        has_probabilities = self._task.kind == "classification" and not self._share.class_weights
        if not has_probabilities or labels.shape[1] > 1 or self.num_rows < MIN_PROBABILITY_ROWS:
            return None
        with evaluating(module):
            logits = torch.cat([forward(module, x).flatten(1).cpu() for x, _ in self._samples.in_batches()])
        shares = logits[self._scorer.is_scored].double().softmax(1)
        return shares.square().sum(1) - 2 * shares.gather(1, labels.long())[:, 0] + 1

    def choose(
        self, errors: Mapping[Candidate, torch.Tensor], brier: Mapping[Candidate, torch.Tensor] | None = None
    ) -> Candidate:
        """Return the best of the models that clearly beat the common one, or else the common model.

        Their errors decide first. Then Brier scores do, among models whose errors are not clearly worse.
        """
        chosen = self._best({name: one * self._weights for name, one in errors.items()})
        if chosen != "common" or not brier:
            return chosen
        rivals = {
            name: one
            for name, one in brier.items()
            if not one.sum() > brier["common"].sum() - BRIER_OF_MISTAKE
            and not self._beats(errors["common"], errors[name])
        }
        return self._best({"common": brier["common"], **rivals})

    def _best(self, losses: Mapping[Candidate, torch.Tensor]) -> Candidate:
        totals = {name: float(one.sum()) for name, one in losses.items()}
        better = [
            name
            for name, one in losses.items()
            if not totals[name] > (1 - MIN_GAIN) * totals["common"]
            and is_clearly_better(one, losses["common"], self._groups)
        ]
        return min(better, key=totals.__getitem__, default="common")

    def compare(self, joined: torch.Tensor, baselines: Iterable[torch.Tensor]) -> Finding:
        """Return whether a model clearly beats all baselines, or clearly loses to one of them."""
        baselines = list(baselines)
        if all(self._beats(joined, one) for one in baselines):
            return "helped"
        if any(self._beats(one, joined) for one in baselines):
            return "hurt"
        return self.undecided

    @property
    def undecided(self) -> Finding:
        """The finding if no difference is clear."""
        effective_rows = (1 / self._weights.square().sum()).round()
        has_few_groups = self._groups is not None and len(torch.unique(self._groups)) < MIN_GROUPS
        return (
            "too few rows to tell" if effective_rows < MIN_ROWS or has_few_groups else "no clear difference"
        )

    def _beats(self, errors: torch.Tensor, others: torch.Tensor) -> bool:
        return is_clearly_better(errors * self._weights, others * self._weights, self._groups)
