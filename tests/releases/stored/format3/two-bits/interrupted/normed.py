"""A model with running statistics."""

from torch import nn


def build(sample_shape, num_classes):
    """Return a small network with BatchNorm."""
    return nn.Sequential(
        nn.Linear(sample_shape[0], 6), nn.BatchNorm1d(6), nn.ReLU(), nn.Linear(6, num_classes)
    )
