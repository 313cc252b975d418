"""Turns the values that a user's object has created into what a checkpoint can contain, and back.

A packed value is a pair of a kind and its content. An object that the reader has as well is just its path.
"""

import random
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Mapping
from copy import deepcopy
from functools import partial
from io import IOBase
from logging import Logger, LoggerAdapter, getLogger
from pathlib import PurePath
from types import BuiltinFunctionType, FunctionType, MethodType, ModuleType, NoneType
from typing import Any

import numpy as np
import torch
from pydantic import BaseModel
from torch import nn
from torch.utils.data import DataLoader, Dataset, TensorDataset

from node.host.checkpoint import forms_of
from node.learning.global_state.generators import GENERATORS, new_generator, state_of
from node.learning.global_state.module_variables import GLOBAL_GENERATORS, is_users_class, is_users_file
from node.learning.model.roles import named_tensors
from node.learning.task import Samples

type Packed = tuple[str, Any]
type TensorState = tuple[torch.Tensor, bool, torch.Tensor | None]

OMITTED: Packed = ("omitted", None)
_VALUES = (NoneType, bool, int, float, complex, str, bytes, torch.Size, torch.dtype, torch.device)
_SEQUENCES: dict[str, Any] = {"list": list, "tuple": tuple, "set": set, "frozenset": frozenset}
_MAPPINGS: dict[str, Any] = {"dict": dict, "OrderedDict": OrderedDict, "Counter": Counter}
_FACTORIES = {kind.__name__: kind for kind in (int, float, list, dict, set)}
"""Those of a `defaultdict`."""
_STATELESS = (ModuleType, BuiltinFunctionType, Logger, LoggerAdapter, IOBase, PurePath, Dataset)


def is_value(one: object) -> bool:
    """Return whether an object is immutable, and fits into a checkpoint as it is."""
    return type(one) in _VALUES or isinstance(one, np.number | np.bool_ | np.str_)


def is_container(one: object) -> bool:
    """Return whether an object is one of Python's containers."""
    return isinstance(one, dict | list | tuple | set | frozenset | deque)


def is_stateless(one: object) -> bool:
    """Return whether checkpoints skip an object, as they do library code, loggers, settings and data sets."""
    if isinstance(one, FunctionType):
        return not is_users_file(one.__code__.co_filename)
    if isinstance(one, type | BaseModel):
        return not is_users_class(one if isinstance(one, type) else type(one))
    is_global = any(one is generator for generator in GLOBAL_GENERATORS)
    return is_global or isinstance(one, (*_STATELESS, random.SystemRandom))


class Packer:
    """Converts values to a form that a checkpoint can store. Raises TypeError for unsupported values.

    Args:
        known: Objects that a resumed device creates again, keyed by attribute path.
        outside: Objects that a checkpoint stores elsewhere or must not store, keyed by path.
    """

    def __init__(self, known: Mapping[str, object], outside: Mapping[str, object]) -> None:
        self._known = {**known, **outside}
        self._paths = {id(one): path for path, one in self._known.items()}
        self._memory = {_memory_of(one) for one in outside.values()}
        self.has_omitted = False

    def is_outside(self, one: object) -> bool:
        """Return whether a tensor or array shares memory with one of the `outside` objects."""
        own = _memory_of(one)
        return bool(own) and any(own.start in memory for memory in self._memory)

    def pack(self, one: object) -> Packed:
        """Return a value as a storable (kind, content) pair, or `OMITTED` for code and training data."""
        if is_value(one):
            return "value", one
        if id(one) in self._paths:
            return "path", self._paths[id(one)]
        if isinstance(one, Logger):
            return "logger", one.name
        if isinstance(one, MethodType) and id(one.__self__) in self._paths:
            return "method", (self._paths[id(one.__self__)], one.__name__)
        if self._is_code_or_data(one) or (content := self.content(one)) is None:
            self.has_omitted = True
            return OMITTED
        # It gets a path, so that a second reference to it remains one.
        path = self._paths[id(one)] = f"new {len(self._paths)}"
        return "new", (path, *_kind_of(one), content)

    def _is_code_or_data(self, one: object) -> bool:
        if isinstance(one, DataLoader):
            is_known = id(one.dataset) in self._paths or self._is_code_or_data(one.dataset)
            return is_known and (one.generator is None or id(one.generator) in self._paths)
        if isinstance(one, TensorDataset):  # any other may be a memory of earlier batches
            return all(map(self.is_outside, one.tensors))
        is_code = isinstance(one, FunctionType | MethodType | partial)
        return is_code or (is_stateless(one) and not isinstance(one, Dataset)) or self.is_outside(one)

    def _as_copy(self, network: nn.Module) -> tuple[str, object, object]:
        """Describe a network as a copy of a known network with the same architecture.

        Returns the known network's path, and the tensors and per-layer training flags of the copy.
        """
        for path, other in self._known.items():
            if type(other) is type(network) and _layout_of(other) == _layout_of(network):
                tensors = {name: tensor_state(one) for name, one in named_tensors(network).items()}
                return path, tensors, [layer.training for layer in network.modules()]
        raise TypeError(f"it has a new {type(network).__name__}")

    def content(self, one: object) -> object:
        """Return the storable content of an array, generator, network or container; None if it is omitted."""
        if isinstance(one, nn.Module):
            return self._as_copy(one)
        if type(one) is TensorDataset:
            return self.content(one.tensors)
        if isinstance(one, GENERATORS):
            return state_of(one)
        if isinstance(one, torch.Tensor | np.ndarray):
            forms_of({"": one})  # refuses an array of objects
            return one if isinstance(one, np.ndarray) else tensor_state(one)
        if isinstance(one, dict):
            items = [(self.pack(key), self.pack(value)) for key, value in one.items()]
            return [item for item in items if not any(part is OMITTED for part in item)]
        if isinstance(one, list | tuple | set | frozenset | deque):
            entries = [self.pack(value) for value in one]
            if not any(entry is OMITTED for entry in entries):
                return entries
            if all(entry is OMITTED for entry in entries):
                return None
        raise TypeError(f"it has a {type(one).__name__}")


def tensor_state(tensor: torch.Tensor) -> TensorState:
    """Return a tensor's values, whether it is a leaf that requires a gradient, and its gradient."""
    return tensor.detach(), tensor.is_leaf and tensor.requires_grad, tensor.grad if tensor.is_leaf else None


def restore_tensor_(tensor: torch.Tensor, state: TensorState) -> None:
    """Load a result of `tensor_state` into a tensor, in place if the shapes are equal."""
    values, is_trained, gradient = state
    if isinstance(tensor, nn.UninitializedParameter | nn.UninitializedBuffer):
        tensor.materialize(values.shape)
    if tensor.shape == values.shape and not tensor.is_sparse:
        tensor.data.copy_(values)
    else:
        tensor.data = values.to(tensor.device)
    if tensor.is_leaf:
        tensor.requires_grad, tensor.grad = is_trained, gradient


def _kind_of(one: Any) -> tuple[str, object]:  # noqa: ANN401
    """Return the name of an object's type, and what its constructor needs besides the content."""
    kind = type(one)
    if isinstance(one, GENERATORS):
        return "generator", str(getattr(one, "device", ""))
    if isinstance(one, torch.Tensor):
        return "tensor", isinstance(one, nn.Parameter)
    if isinstance(one, nn.Module):
        return "network", None
    if kind is deque:
        return "deque", one.maxlen
    if kind is defaultdict and one.default_factory in _FACTORIES.values():
        return "defaultdict", one.default_factory.__name__
    if kind in (np.ndarray, Samples, TensorDataset, *_SEQUENCES.values(), *_MAPPINGS.values()):
        return kind.__name__, None
    raise TypeError(f"it has a {kind.__name__}" + " with a custom factory" * (kind is defaultdict))


def unpack(packed: Packed, known: dict[str, Any]) -> object:
    """Rebuild a value from a result of `Packer.pack`.

    `known` maps paths to existing objects. Newly created objects are added to it.
    """
    match packed:
        case "path", path:
            return known[path]
        case "method", (path, name):
            return getattr(known[path], name)
        case "logger", name:
            return getLogger(name)
        case "new", (path, kind, argument, content):
            known[path] = _create(kind, argument, content, known)
            return known[path]
    return packed[1]


def _create(kind: str, argument: Any, content: Any, known: dict[str, Any]) -> object:  # noqa: ANN401
    if kind == "ndarray":
        return content
    if kind == "generator":
        return new_generator(content, argument)
    if kind == "tensor":
        tensor = nn.Parameter(content[0], requires_grad=False) if argument else content[0]
        restore_tensor_(tensor, content)
        return tensor
    if kind == "network":
        path, tensors, modes = content
        network = deepcopy(known[path])
        for name, tensor in named_tensors(network).items():
            restore_tensor_(tensor, tensors[name])
        for layer, is_training in zip(network.modules(), modes, strict=True):
            layer.training = is_training
        return network
    if kind in _MAPPINGS or kind == "defaultdict":
        items = {unpack(key, known): unpack(value, known) for key, value in content}
        return _MAPPINGS[kind](items) if kind in _MAPPINGS else defaultdict(_FACTORIES[argument], items)
    entries: list[Any] = [unpack(one, known) for one in content]
    if kind == "deque":
        return deque(entries, argument)
    if kind in _SEQUENCES:
        return _SEQUENCES[kind](entries)
    return Samples._make(entries) if kind == "Samples" else TensorDataset(*entries)


def _layout_of(network: Any) -> object:  # noqa: ANN401
    return repr(network), {name: (one.shape, one.dtype) for name, one in named_tensors(network).items()}


def _memory_of(one: object) -> range:
    """Return the range of memory addresses of a tensor or array, or an empty range for other objects."""
    if isinstance(one, torch.Tensor) and not nn.parameter.is_lazy(one) and one.layout == torch.strided:
        storage = one.untyped_storage()
        return range(storage.data_ptr(), storage.data_ptr() + storage.nbytes())
    return range(one.ctypes.data, one.ctypes.data + one.nbytes) if isinstance(one, np.ndarray) else range(0)
