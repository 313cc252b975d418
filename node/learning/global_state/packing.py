"""Turns the values that a user's object has created into what a checkpoint can contain, and back.

A packed value is a pair of a kind and its content. An object that the reader has as well is just its path.
"""

import random
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Mapping
from functools import partial
from io import IOBase
from logging import Logger, LoggerAdapter, getLogger
from pathlib import PurePath
from types import BuiltinFunctionType, FunctionType, MethodType, ModuleType, NoneType
from typing import Any

import numpy as np
import torch
from pydantic import BaseModel
from torch.utils.data import DataLoader, Dataset

from node.host.checkpoint import forms_of
from node.learning.global_state.generators import GENERATORS, new_generator, state_of
from node.learning.global_state.module_variables import GLOBAL_GENERATORS, is_users_class, is_users_file
from node.learning.task import Samples

type Packed = tuple[str, Any]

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
    """Return whether an object is a library's code, a log, a setting or a data set, and so never stored."""
    if isinstance(one, FunctionType):
        return not is_users_file(one.__code__.co_filename)
    if isinstance(one, type | BaseModel):
        return not is_users_class(one if isinstance(one, type) else type(one))
    is_global = any(one is generator for generator in GLOBAL_GENERATORS)
    return is_global or isinstance(one, (*_STATELESS, random.SystemRandom))


class Packer:
    """Packs values; raises TypeError for one that cannot be stored.

    Args:
        paths: The paths of the objects that the reader has, by their `id`.
        outside: Objects that a checkpoint has elsewhere, or must not have, by their paths.
    """

    def __init__(self, paths: Mapping[int, str], outside: Mapping[str, object]) -> None:
        self._paths = {**paths, **{id(one): path for path, one in outside.items()}}
        self._memory = {_memory_of(one) for one in outside.values()}
        self.has_omitted = False

    def is_outside(self, one: object) -> bool:
        """Return whether an array lies in the memory of one outside."""
        own = _memory_of(one)
        return bool(own) and any(own.start in memory for memory in self._memory)

    def pack(self, one: object) -> Packed:
        """Return the pair for a value; code and data are `OMITTED`."""
        if is_value(one):
            return "value", one
        if id(one) in self._paths:
            return "path", self._paths[id(one)]
        if isinstance(one, Logger):
            return "logger", one.name
        is_code = isinstance(one, FunctionType | MethodType | partial)
        if is_code or is_stateless(one) or isinstance(one, DataLoader) or self.is_outside(one):
            self.has_omitted = True
            return OMITTED
        if (content := self.content(one)) is None:
            return OMITTED
        # It gets a path, so that a second reference to it remains one.
        path = self._paths[id(one)] = f"new {len(self._paths)}"
        return "new", (path, *_kind_of(one), content)

    def content(self, one: object) -> object:
        """Return what restores an array, a generator or a container; None if all its entries are omitted."""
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
        raise TypeError(f"a {type(one).__name__}")


def tensor_state(tensor: torch.Tensor) -> tuple[torch.Tensor, bool, torch.Tensor | None]:
    """Return the values of a tensor, whether it is trained, and its gradient."""
    return tensor.detach(), tensor.is_leaf and tensor.requires_grad, tensor.grad if tensor.is_leaf else None


def _kind_of(one: Any) -> tuple[str, object]:  # noqa: ANN401
    """Return the name of an object's type, and what its constructor needs besides the content."""
    kind = type(one)
    if isinstance(one, GENERATORS):
        return "generator", str(getattr(one, "device", ""))
    if isinstance(one, torch.Tensor):
        return "tensor", isinstance(one, torch.nn.Parameter)
    if kind is deque:
        return "deque", one.maxlen
    if kind is defaultdict and one.default_factory in _FACTORIES.values():
        return "defaultdict", one.default_factory.__name__
    if kind in (np.ndarray, Samples, *_SEQUENCES.values(), *_MAPPINGS.values()):
        return kind.__name__, None
    raise TypeError(f"a {kind.__name__}")


def unpack(packed: Packed, known: dict[str, Any]) -> object:
    """Undo `Packer.pack`; known: the objects by their paths, to which new ones are added."""
    match packed:
        case "path", path:
            return known[path]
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
        values, is_trained, gradient = content
        tensor = torch.nn.Parameter(values, is_trained) if argument else values.requires_grad_(is_trained)
        tensor.grad = gradient
        return tensor
    if kind in _MAPPINGS or kind == "defaultdict":
        items = {unpack(key, known): unpack(value, known) for key, value in content}
        return _MAPPINGS[kind](items) if kind in _MAPPINGS else defaultdict(_FACTORIES[argument], items)
    entries = [unpack(one, known) for one in content]
    if kind == "deque":
        return deque(entries, argument)
    return Samples._make(entries) if kind == "Samples" else _SEQUENCES[kind](entries)


def _memory_of(one: object) -> range:
    """Return the addresses of an array; none for other objects."""
    if isinstance(one, torch.Tensor) and not torch.nn.parameter.is_lazy(one) and one.layout == torch.strided:
        storage = one.untyped_storage()
        return range(storage.data_ptr(), storage.data_ptr() + storage.nbytes())
    return range(one.ctypes.data, one.ctypes.data + one.nbytes) if isinstance(one, np.ndarray) else range(0)
