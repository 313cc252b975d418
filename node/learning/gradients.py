"""Changes to the gradient of a local step: a bias, a proximal term, and a second gradient nearby (SAM)."""

from collections.abc import Callable, Sequence
from typing import TypeAlias

import torch
from torch import nn

from node.learning.model.flat_model import FlatModel
from node.learning.model.modes import on_trial

Biases: TypeAlias = Sequence[tuple[nn.Parameter, torch.Tensor]]
"""Parameters, each with a tensor of its shape."""
LEAST_NORM = 1e-12
"""A gradient of zero has no direction, and must not be divided by its norm."""


def add_biases_(biases: Biases) -> None:
    """Add each bias to the gradient of its parameter."""
    for p, part in biases:
        if not p.requires_grad:
            continue
        if (gradient := p.grad) is not None and gradient.layout == torch.strided:
            gradient.add_(part)  # converting and assigning it would take as long again
        else:
            p.grad = dense_gradient(p).add_(part)


def add_proximal_(model: FlatModel, start: torch.Tensor, weight: float) -> None:
    """Add weight (x - start) to the gradients of the shared parameters; start: a vector like `x`.

    That is the gradient of FedProx's term (Li et al., "Federated optimization in heterogeneous networks",
    MLSys 2020).
    """
    for p, part in model.split(start[: len(model.parameters)]):
        if p.requires_grad:
            p.grad = dense_gradient(p).add_(p.detach() - part, alpha=weight)


def replace_by_sam_(module: nn.Module, radius: float, set_gradients: Callable[[], object]) -> None:
    """Replace the gradient g by that at x + radius g / ||g||; parameters and running statistics stay.

    Source: Foret et al., "Sharpness-aware minimization for efficiently improving generalization", ICLR 2021.
    """
    gradients = {p: dense_gradient(p) for p in module.parameters() if p.grad is not None}
    norm = torch.stack([gradient.norm() for gradient in gradients.values()]).norm()
    factor = radius / norm.clamp(min=LEAST_NORM)
    before = {p: p.detach().clone() for p in gradients}  # subtracting again would leave rounding errors
    for p, gradient in gradients.items():
        p.detach().add_(gradient * factor)
    with on_trial(module):
        set_gradients()
    for p, values in before.items():
        p.detach().copy_(values)


def dense_gradient(p: nn.Parameter) -> torch.Tensor:
    """Return the gradient of a parameter as a dense tensor; zeros if the loss does not depend on it."""
    return torch.zeros_like(p) if p.grad is None else p.grad.to_dense()
