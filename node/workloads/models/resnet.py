"""ResNet-20 for small images (He et al., "Deep Residual Learning for Image Recognition", CVPR 2016, 4.2).

As in the paper, but with GroupNorm. Shortcuts are the paper's option A: where a block halves the image and
doubles the channels, the identity takes every other pixel and fills the new channels with zeros. Such
shortcuts have no parameters, so they need no airtime.
"""

import torch
from torch import nn
from torch.nn.functional import pad, relu

from node.workloads.models.networks import group_norm
from protocol.experiment.sections.learning import Model

STAGES = (16, 32, 64)
"""Channels of each stage; every stage but the first starts by halving the image."""
BLOCKS_PER_STAGE = 3


class ResidualBlock(nn.Module):
    """Two convolutions whose output is added to the input; side: height and width of the output in pixels."""

    def __init__(self, model: Model, channels_in: int, channels_out: int, side: int, *, stride: int) -> None:
        super().__init__()
        self.residual = nn.Sequential(
            *_convolution(model, channels_in, channels_out, side, stride=stride),
            nn.ReLU(),
            *_convolution(model, channels_out, channels_out, side, stride=1),
        )
        self._stride, self._new_channels = stride, channels_out - channels_in

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        """Return relu(residual(x) + shortcut(x))."""
        shortcut = pad(x[:, :, :: self._stride, :: self._stride], (0, 0, 0, 0, 0, self._new_channels))
        return relu(self.residual(x) + shortcut)


def resnet20(model: Model, sample_shape: tuple[int, ...], num_outputs: int) -> nn.Sequential:
    """Build 19 convolutions, 18 of them in three stages, average pooling, and a linear layer."""
    channels, side, _ = sample_shape
    layers = [*_convolution(model, channels, STAGES[0], side, stride=1), nn.ReLU()]
    channels = STAGES[0]
    for out in STAGES:
        for block in range(BLOCKS_PER_STAGE):
            stride = 2 if block == 0 and out != channels else 1
            side = -(-side // stride)
            layers.append(ResidualBlock(model, channels, out, side, stride=stride))
            channels = out
    return nn.Sequential(*layers, nn.AdaptiveAvgPool2d(1), nn.Flatten(), nn.Linear(channels, num_outputs))


def _convolution(
    model: Model, channels_in: int, channels_out: int, side: int, *, stride: int
) -> list[nn.Module]:
    """Return a 3x3 convolution and its norm; without a norm, the convolution has a bias."""
    return [
        nn.Conv2d(channels_in, channels_out, 3, stride, padding=1, bias=model.norm == "none"),
        *group_norm(model, channels_out, values_per_channel=side**2),
    ]
