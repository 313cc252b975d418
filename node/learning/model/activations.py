"""Measures the memory that a forward pass keeps for the backward pass."""

from collections.abc import Iterator
from contextlib import contextmanager

import torch
from torch import nn
from torch.autograd.graph import saved_tensors_hooks


@contextmanager
def saved_activations(module: nn.Module) -> Iterator[dict[int, int]]:
    """Measure the memory of the activations that autograd saves for the backward pass in this context.

    Yields a dict that maps the address of each saved storage to its size in bytes. Parameters are excluded.
    """
    parameters = {p.untyped_storage().data_ptr() for p in module.parameters()}
    sizes: dict[int, int] = {}

    def save(tensor: torch.Tensor) -> torch.Tensor:
        if tensor.layout == torch.strided:
            storage = tensor.untyped_storage()
            if storage.data_ptr() not in parameters:
                sizes[storage.data_ptr()] = storage.nbytes()
        return tensor.detach()

    with saved_tensors_hooks(save, lambda tensor: tensor):
        yield sizes
