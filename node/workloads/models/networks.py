"""Convolutional and fully connected networks."""

from math import prod

import torch
from torch import nn

from node.learning.model.flat_model import SelfInitialising
from node.workloads.models.pooling import MaxPool2d
from protocol.errors import BadInput
from protocol.experiment.sections.learning import Model

GROUPS = 4
MIN_VALUES_PER_GROUP = 4


def cnn(model: Model, sample_shape: tuple[int, ...], num_outputs: int) -> nn.Sequential:
    """Build convolution blocks and a linear layer; every block but the first halves the image."""
    channels, height, width = sample_shape
    layers: list[nn.Module] = []
    for block, out in enumerate(model.channels):
        layers += [
            nn.Conv2d(channels, out, 3, padding=1),
            *group_norm(model, out, values_per_channel=height * width),
        ]
        if block > 0:
            layers.append(MaxPool2d())
            height, width = height // 2, width // 2
        layers.append(nn.ReLU())  # after pooling it gives the same numbers, with a quarter of the work
        channels = out
    if not height * width:
        raise BadInput(f"model.channels: {len(model.channels)} blocks reduce the image to size 0; use fewer")
    return nn.Sequential(*layers, nn.Flatten(), nn.Linear(channels * height * width, num_outputs))


def mlp(model: Model, sample_shape: tuple[int, ...], num_outputs: int) -> nn.Sequential:
    """Build fully connected layers; without hidden layers this is softmax regression."""
    layers: list[nn.Module] = [nn.Flatten()]
    width = prod(sample_shape)
    if model.norm == "group" and 1 in model.hidden:
        raise BadInput(
            "model.hidden: a layer of width 1 is normalised to zero; widen it, or set model.norm = none"
        )
    for out in model.hidden:
        layers += [nn.Linear(width, out), *group_norm(model, out, values_per_channel=1), nn.ReLU()]
        width = out
    return nn.Sequential(*layers, nn.Linear(width, num_outputs))


class Vector(SelfInitialising):
    """A vector of parameters, shape (num_values,), whatever the input is."""

    def __init__(self, num_values: int) -> None:
        super().__init__()
        self.value = nn.Parameter(torch.empty(num_values))

    def initialise_(self, generator: torch.Generator) -> None:
        """Set all parameters of the vector to zero."""
        nn.init.zeros_(self.value)

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        """Return the vector for each sample of x, shape (num_samples, num_values)."""
        return self.value.expand(len(x), -1)


def vector(model: Model, sample_shape: tuple[int, ...], num_outputs: int) -> nn.Sequential:
    """Build a model that consists of num_outputs parameters only."""
    return nn.Sequential(Vector(num_outputs))


def group_norm(model: Model, channels: int, *, values_per_channel: int) -> list[nn.Module]:
    """Return the norm that follows a layer; an empty list with model.norm = none."""
    if model.norm == "none":
        return []
    # Normalising a group of one value always gives zero, and a group of two only keeps a sign.
    wide = channels * values_per_channel >= GROUPS * MIN_VALUES_PER_GROUP
    return [nn.GroupNorm(GROUPS if wide and channels % GROUPS == 0 else 1, channels)]
