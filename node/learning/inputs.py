"""Inputs of a model: one tensor, tensors by name or in order, or whatever a collate function makes."""

from collections.abc import Callable, Mapping
from typing import Any, TypeAlias

import torch
from torch import nn

Inputs: TypeAlias = Any


def forward(model: nn.Module, x: Inputs, *, as_is: bool = False) -> torch.Tensor:
    """Return the outputs of a model: a dict gives its keyword arguments, a tuple its arguments.

    Unless `as_is`, those of a single sample keep their batch axis, which `.squeeze()` in a model removes.
    """
    if not as_is and (x.shape[:1] == (1,) if type(x) is torch.Tensor else _is_one_sample(x)):
        return _forward_one(model, x)
    has_names = type(x) is not torch.Tensor and isinstance(x, Mapping)  # the latter is slow
    outputs = model(**x) if has_names else model(*x) if type(x) is tuple else model(x)
    logits: torch.Tensor = getattr(outputs, "logits", outputs)
    return logits


def _is_one_sample(x: Inputs) -> bool:
    return all(isinstance(one, torch.Tensor) and one.shape[:1] == (1,) for one in leaves(x))


def _forward_one(model: nn.Module, x: Inputs) -> torch.Tensor:
    twice = map_tensors(lambda one: torch.cat([one, one]), x)
    try:
        outputs = forward(model, x, as_is=True)
    except (IndexError, RuntimeError, ValueError) as error:  # a later layer may need the batch axis
        if model.training and isinstance(error, ValueError):
            raise  # BatchNorm refuses one sample, and would learn nothing from two equal ones
        return forward(model, twice)[:1]
    if not isinstance(outputs, torch.Tensor) or (outputs.ndim > 1 and len(outputs) == 1):
        return outputs
    if model.training:  # a second pass would change running statistics, and later masks of dropout
        return outputs[None] if outputs.ndim == 1 and len(outputs) > 1 else outputs
    pair = forward(model, twice)
    has_rows = pair.shape[:1] == (2,) and pair[0].numel() == outputs.numel()
    return outputs.reshape_as(pair[:1]) if has_rows else outputs


def leaves(x: Inputs) -> list[Any]:
    """Return the tensors and other values in nested dicts, tuples and lists, in order."""
    if isinstance(x, Mapping) or type(x) in (tuple, list):
        return [leaf for one in (x.values() if isinstance(x, Mapping) else x) for leaf in leaves(one)]
    return [x]


def map_tensors(function: Callable[[torch.Tensor], torch.Tensor], x: Inputs) -> Inputs:
    """Return inputs with a function applied to each tensor, in the order of `leaves`."""
    if isinstance(x, Mapping):
        return {name: map_tensors(function, one) for name, one in x.items()}
    if type(x) in (tuple, list):
        return type(x)(map_tensors(function, one) for one in x)
    return function(x) if isinstance(x, torch.Tensor) else x


def moved(x: Inputs, processor: torch.device) -> Inputs:
    """Return inputs on a processor; tensors that are already there are not copied."""
    if isinstance(x, Mapping):
        return {name: moved(one, processor) for name, one in x.items()}
    if type(x) in (tuple, list):
        return type(x)(moved(one, processor) for one in x)
    return x.to(processor) if hasattr(x, "to") else x
