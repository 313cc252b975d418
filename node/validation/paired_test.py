"""A paired test of two models' errors on the same rows, which need not be independent."""
# See docs/decisions/0270-a-verdict-describes-the-model-in-use.md

from math import sqrt

import scipy
import torch

from node.learning.scoring import STANDARD_ERRORS, is_clearly_positive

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
