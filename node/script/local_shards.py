"""Plain tensors in place of the DTensors of FSDP2: the part of each that this rank holds."""

import sys
from typing import Any
from weakref import ref

import torch
from torch import nn
from torch.utils.weak import WeakTensorKeyDictionary

_shards, _wholes = WeakTensorKeyDictionary(), WeakTensorKeyDictionary()


def is_sharded(value: object) -> bool:
    """Say whether a value is a DTensor, without the slow import of that class."""
    return isinstance(value, getattr(sys.modules.get("torch.distributed.tensor"), "DTensor", ()))


def local_shard(value: Any) -> Any:  # noqa: ANN401
    """Return a DTensor's shard without a copy, or else the value. A parameter keeps the same object."""
    if not is_sharded(value):
        return value
    with torch.no_grad():
        local = value.to_local().detach()
    if not isinstance(value, nn.Parameter):
        return local
    if value not in _shards:
        _shards[value] = nn.Parameter(local, requires_grad=False)
        _wholes[_shards[value]] = ref(value)
    _shards[value].data = local  # FSDP2 may pad the shard anew in its first forward pass
    return _shards[value].requires_grad_(value.requires_grad)


def whole_of(parameter: torch.Tensor) -> Any:  # noqa: ANN401
    """Return the parameter of which this is the `local_shard`."""
    return _wholes[parameter]() if parameter in _wholes else parameter
