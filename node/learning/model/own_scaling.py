"""The scaling of one site, which a model that was trained alone applies on top of the run's.

It consists of buffers of the module, so it is part of the model's file and of its `state_dict`.
"""
# See docs/decisions/data.md#the-verdict

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from itertools import accumulate
from typing import TypeAlias

import torch
from torch import nn
from torch.utils.hooks import RemovableHandle

from protocol.data.columns import Column

INPUTS = "own_input_scaling"
"""Shape (3, num_features): centres, scales, and the values that stand for missing cells, or else centres."""
OUTPUTS = "own_output_scaling"
"""Shape (2, num_outputs): an output y becomes first row + second row * y."""
NAMES = frozenset((INPUTS, OUTPUTS))
OwnScaling: TypeAlias = Mapping[str, torch.Tensor]


def numeric_features(columns: Sequence[Column]) -> dict[int, Column]:
    """Return the features that are scaled numbers or times, by index, each with its column."""
    starts = accumulate((column.num_features for column in columns), initial=0)
    return {
        start: column
        for start, column in zip(starts, columns, strict=False)
        if column.kind in ("numbers", "dates") and column.has_trend
    }


def own_scaling_in(tensors: Mapping[str, torch.Tensor]) -> OwnScaling:
    """Return the part of a model's tensors that is a site's scaling; empty if it has none."""
    return {name: tensors[name] for name in sorted(NAMES & tensors.keys())}


def scale_inputs(x: torch.Tensor, scaling: OwnScaling) -> torch.Tensor:
    """Return features of the run, shape (num_samples, num_features), in the site's scaling."""
    if INPUTS not in scaling:
        return x
    centres, scales, missing = scaling[INPUTS]
    return torch.where(x == missing, 0, (x - centres) / scales)


def add_own_scaling_(module: nn.Module, scaling: OwnScaling) -> list[RemovableHandle]:
    """Make a module apply a scaling in each call. Hooks leave the names of its other tensors unchanged."""
    hooks = []
    for name, tensor in scaling.items():
        module.register_buffer(name, tensor.to(next(module.parameters()).device))
    if INPUTS in scaling:
        hooks.append(module.register_forward_pre_hook(_before))
    if OUTPUTS in scaling:
        hooks.append(module.register_forward_hook(_after))
    return hooks


@contextmanager
def with_own_scaling(module: nn.Module, scaling: OwnScaling) -> Iterator[None]:
    """Make a module apply a scaling for a while."""
    hooks = add_own_scaling_(module, scaling)
    try:
        yield
    finally:
        for hook in hooks:
            hook.remove()
        for name in scaling:
            delattr(module, name)


def _before(module: nn.Module, inputs: tuple[torch.Tensor, ...]) -> torch.Tensor:
    return scale_inputs(inputs[0], {INPUTS: module.get_buffer(INPUTS)})


def _after(module: nn.Module, _inputs: object, outputs: torch.Tensor) -> torch.Tensor:
    shifts, factors = module.get_buffer(OUTPUTS)
    return torch.addcmul(shifts, factors, outputs)
