"""A user's data set: samples with labels, and a test set."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import numpy.typing as npt

USE_A_FUNCTION = "`hearsay docs data` has short functions for the data of TFF, FedML, PFLlib and Flower"


@dataclass(frozen=True, eq=False)
class Dataset:
    """A custom data set: samples with labels, and optionally a test set.

    Images are PIL images, or arrays of uint8 with three or more dimensions. The task decides what labels
    mean.
    """

    x: Any
    """The samples, of shape (num_samples, *sample_shape). Without `y`, a data set of PyTorch or Hugging Face
    that is read lazily. Its items are pairs (sample, label), or dicts with `label` or `labels`."""
    y: npt.ArrayLike | None = None
    """The labels, of shape (num_samples, ...)."""
    test_x: Any = None
    """The test samples, in the form of `x`. If `None`, `data.test_fraction` of `x` is held out."""
    test_y: npt.ArrayLike | None = None
    """The test labels, in the form of `y`."""
    groups: npt.ArrayLike | None = None
    """The group of each sample of `x`, such as a person or a place, for `data.partition` and
    `data.test_by`."""
    test_groups: npt.ArrayLike | None = None
    """The group of each sample of `test_x`. A run warns of groups that are in both sets, unless each
    group is a client."""
    collate: Callable[[list[Any]], Any] | None = None
    """A function that combines items into a batch, like PyTorch's `collate_fn`. It returns (inputs, labels),
    or a dict with labels."""
