"""Moves the learning-rate scheduler of a trainer past steps that it does not take."""

import warnings

from torch.optim.lr_scheduler import LRScheduler

from protocol.components.signature import signature


def advance_(scheduler: LRScheduler, num_steps: int) -> None:
    """Take steps of a scheduler, unless it follows a metric."""
    try:
        signature(scheduler.step).bind()
    except TypeError:
        return
    with warnings.catch_warnings(action="ignore", category=UserWarning):  # of the missing optimiser steps
        for _ in range(num_steps):
            scheduler.step()
