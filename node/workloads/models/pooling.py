"""Max pooling for the built-in networks, which is faster on a CPU than torch's and gives the same numbers."""

import torch
from torch import nn
from torch.nn.functional import max_pool2d

MIN_VALUES = 2**16
"""Size of a batch below which the further calls take longer than they save."""


class MaxPool2d(nn.MaxPool2d):
    """Halves the height and width of images, like `torch.nn.MaxPool2d(2)`.

    torch's CPU kernel is vectorised only for images whose channels come last. That layout would change the
    rounding in all other layers, so this layer takes and returns the usual one.
    """

    def __init__(self) -> None:
        super().__init__(2)

    def forward(self, input: torch.Tensor) -> torch.Tensor:  # noqa: A002  # torch's name
        """Return the largest value in each block of 2 x 2 pixels."""
        # TorchScript does not compile a block with this condition.
        if not torch.jit.is_scripting():  # type: ignore[attr-defined]
            return _pool(input)
        return max_pool2d(input, 2)


def _pool(x: torch.Tensor) -> torch.Tensor:
    if not _has_faster_way(x):
        return max_pool2d(x, 2)
    return _gather_maxima(x) if torch.is_grad_enabled() else _compare_pixels(x)


def _has_faster_way(x: torch.Tensor) -> bool:
    """Say whether x is a large batch of images on a CPU; tracers and `vmap` get torch's operation."""
    if torch.compiler.is_compiling() or torch.jit.is_tracing() or type(x) is not torch.Tensor:  # type: ignore[attr-defined,no-untyped-call]
        return False
    if torch._C._are_functorch_transforms_active() or not x.is_cpu or x.ndim != 4:
        return False
    return x.numel() >= MIN_VALUES and x.is_contiguous() and x.shape[2] % 2 == x.shape[3] % 2 == 0


def _compare_pixels(x: torch.Tensor) -> torch.Tensor:
    """Pool without gradients: those of `maximum` would be split between equal pixels."""
    rows = torch.maximum(x[:, :, ::2], x[:, :, 1::2])
    return torch.maximum(rows[..., ::2], rows[..., 1::2])


def _gather_maxima(x: torch.Tensor) -> torch.Tensor:
    """Pool so that the gradient goes to the pixel that torch chooses, and has the layout of x."""
    channels_last = x.detach().contiguous(memory_format=torch.channels_last)
    _, places = max_pool2d(channels_last, 2, return_indices=True)
    return x.flatten(2).gather(2, places.contiguous().flatten(2)).view(places.shape)
