"""A model for Fashion-MNIST that is small enough for hundreds of runs."""

from torch import nn


def mlp() -> nn.Module:
    """Return an MLP with 32 hidden units on images that are pooled to 7 x 7 pixels."""
    return nn.Sequential(nn.AvgPool2d(4), nn.Flatten(), nn.Linear(49, 32), nn.ReLU(), nn.Linear(32, 10))
