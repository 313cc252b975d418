"""Stores what has changed in an object of a user, without pickle.

A resumed device creates the object again, with all that it held at first. Each of these parts has a path,
such as `self.layers[0]`. A checkpoint has the changes by path, and they are restored in place. So only values
that were created later must be of a type that can be stored.
"""

from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from io import IOBase
from logging import Logger, LoggerAdapter, getLogger
from operator import is_
from types import (
    BuiltinFunctionType,
    CellType,
    FunctionType,
    MethodType,
    ModuleType,
    NoneType,
    SimpleNamespace,
)
from typing import Any
from zlib import crc32

import numpy as np
import torch
from pydantic import BaseModel
from torch.utils.data import DataLoader, Dataset

from node.host.checkpoint import State, forms_of
from node.learning.global_state.generators import GENERATORS, new_generator, set_generator_state, state_of
from node.learning.global_state.module_variables import (
    GLOBAL_GENERATORS,
    is_users_class,
    is_users_file,
    read_owner,
)
from node.learning.global_state.object_state import state_hash
from node.learning.global_state.shared_state import HEARSAY_PACKAGES
from node.learning.task import Samples
from protocol.errors import RunError

_VALUES = (NoneType, bool, int, float, complex, str, bytes, torch.Size, torch.dtype, torch.device)
_SEQUENCES: dict[str, Any] = {"list": list, "tuple": tuple, "set": set, "frozenset": frozenset}
_MAPPINGS: dict[str, Any] = {"dict": dict, "OrderedDict": OrderedDict, "Counter": Counter}
_FACTORIES = {kind.__name__: kind for kind in (int, float, list, dict, set)}
"""Those of a `defaultdict`."""
_STATELESS = (ModuleType, Logger, LoggerAdapter, IOBase, BuiltinFunctionType, BaseModel, Dataset, DataLoader)
"""Code, logs, settings and data sets. They are not looked into, and never stored."""
_OMITTED = ("omitted", None)


class Unstorable(Exception):  # the name says what the value is
    """A value has changed, and a checkpoint cannot contain it."""


def has_state_dict(component: object) -> bool:
    """Return whether a component stores its own state; an inherited method misses the user's attributes."""
    method = getattr(type(component), "state_dict", None)
    return method is not None and method.__module__.partition(".")[0] not in (*HEARSAY_PACKAGES, "torch")


class Attributes:
    """The attributes of an object, compared with those that it had when this was created.

    Args:
        root: The object.
        is_stored_apart: Says of an object and the name of its attribute whether a checkpoint has it anyway.
    """

    def __init__(
        self, root: object, is_stored_apart: Callable[[object, str], bool] = lambda *_: False
    ) -> None:
        self._is_stored_apart = is_stored_apart
        self._objects: dict[str, Any] = {}
        self._paths: dict[int, str] = {}
        self._entries: dict[str, dict[Any, object]] = {}
        self._hashes: dict[str, object] = {}
        waiting = deque([(root, "self", False)])
        while waiting:
            waiting.extend(self._add(*waiting.popleft()))

    def _add(self, one: object, path: str, is_in_library: bool) -> Iterator[tuple[object, str, bool]]:
        """Note the present state of a part, and yield the arguments for the parts that it holds."""
        if _is_value(one) or id(one) in self._paths:
            return
        self._objects[path], self._paths[id(one)] = one, path
        if _is_stateless(one):
            return
        if (entries := self._entries_of(one)) is None:
            self._hashes[path] = _content_hash(one)
            return
        if path != "self" and _is_of_library(one):
            if is_in_library:  # the inner workings of a writer or a progress bar are no state of the user
                return
            is_in_library = True
        self._entries[path] = entries
        for number, (key, value) in enumerate(entries.items()):
            if not _is_value(key):
                yield key, f"{path}[key {number}]", is_in_library
            if not _is_value(value):
                step = f"[{key!r}]" if _is_value(key) else f"[entry {number}]"
                yield value, path + (step if _is_container(one) else f".{key}"), is_in_library

    def _entries_of(self, one: Any) -> dict[Any, object] | None:  # noqa: ANN401
        """Return the items of a container, or the attributes of an object; None if it has neither."""
        if isinstance(one, dict):
            return dict(one)
        if _is_container(one):
            return dict(enumerate(one))
        is_reference = isinstance(one, CellType | MethodType)
        has_attributes = is_reference or hasattr(one, "__dict__") or hasattr(one, "__slots__")
        if isinstance(one, (torch.Tensor, np.ndarray, *GENERATORS)) or not has_attributes:
            return None
        found = {name: value for name, value in read_owner(one).items() if not name.endswith("__")}
        return {name: value for name, value in found.items() if not self._is_stored_apart(one, name)} | {
            name: getattr(one, name) for name in _references_of(one)
        }

    def changes(self, outside: Mapping[str, object]) -> State:
        """Return the changes by path; raises Unstorable.

        outside: the parts of the device's model and its samples, which the object may refer to, by name.
        """
        packer = _Packer(self._paths | {id(one): name for name, one in outside.items()}, outside)
        found = {path: self._change(one, path, packer) for path, one in self._objects.items()}
        return {path: change for path, change in found.items() if change is not None}

    def _change(self, one: Any, path: str, packer: _Packer) -> object:  # noqa: ANN401
        """Return what restores a part; None if it is as it was."""
        if isinstance(one, Iterator) and not _is_stateless(one) and path not in self._entries:
            raise Unstorable(f"{path} (an iterator)")  # nothing shows whether it has advanced
        if path not in self._entries:
            is_own = path in self._hashes and not packer.is_outside(one)
            return packer.content(one, path) if is_own and self._hashes[path] != _content_hash(one) else None
        before, now = self._entries[path], self._entries_of(one) or {}
        if _is_container(one):
            is_same = len(now) == len(before) and all(map(_is_same, _flat(now), _flat(before)))
            return None if is_same else packer.content(one, path)
        changed = (name for name in now if name not in before or not _is_same(now[name], before[name]))
        packed = {name: packer.pack(now[name], f"{path}.{name}") for name in changed}
        assigned = {name: value for name, value in packed.items() if value is not _OMITTED}
        deleted = [name for name in before if name not in now]
        return (assigned, deleted) if assigned or deleted else None

    def restore(self, changes: State, outside: Mapping[str, object]) -> None:
        """Apply the changes of an earlier process; raises KeyError if the object now has other parts."""
        unpack = partial(_unpack, known={**self._objects, **outside})
        for path, change in changes.items():
            one = self._objects[path]
            if isinstance(one, GENERATORS):
                set_generator_state(one, change)
            elif isinstance(one, torch.Tensor) and one.shape != change.shape:
                one.data = change.to(one.device)
            elif isinstance(one, torch.Tensor | np.ndarray):
                (one.data if isinstance(one, torch.Tensor) else one)[...] = change
            elif isinstance(one, dict):
                one.clear()
                for key, value in change:
                    one[unpack(key)] = unpack(value)
            elif _is_container(one):
                one.clear()
                (one.update if isinstance(one, set) else one.extend)(map(unpack, change))
            else:
                assigned, deleted = change
                base: Any = type if isinstance(one, type) else object  # bypasses frozen classes and modules
                for name in deleted:
                    base.__delattr__(one, name)
                for name, value in assigned.items():
                    base.__setattr__(one, name, unpack(value))


class _Packer:
    """Turns values into pairs of a type's name and plain content; a known object becomes its path."""

    def __init__(self, paths: Mapping[int, str], outside: Mapping[str, object]) -> None:
        self._paths = paths
        self._memory = {_memory_of(one) for one in outside.values()} - {range(0)}

    def is_outside(self, one: object) -> bool:
        """Return whether an array lies in the memory of the device's model or samples."""
        own = _memory_of(one)
        return bool(own) and any(own.start in memory for memory in self._memory)

    def pack(self, one: Any, path: str) -> tuple[str, object]:  # noqa: ANN401
        """Return the pair for a value at a path; raises Unstorable."""
        kind = type(one)
        if _is_value(one):
            return "value", one
        if id(one) in self._paths:
            return "path", self._paths[id(one)]
        if isinstance(one, Logger):
            return "logger", one.name
        if _is_stateless(one) or isinstance(one, FunctionType | MethodType | partial) or self.is_outside(one):
            return _OMITTED
        if isinstance(one, GENERATORS):
            return "generator", (state_of(one), str(getattr(one, "device", "")))
        if isinstance(one, torch.Tensor) and one.requires_grad and one.is_leaf:
            return "parameter", self.content(one, path)
        if isinstance(one, torch.Tensor) or kind is np.ndarray:
            return "value", self.content(one, path)
        content = self.content(one, path)
        if content is None:
            return _OMITTED
        if kind is deque:
            return "deque", (content, one.maxlen)
        if kind is defaultdict and one.default_factory in _FACTORIES.values():
            return "defaultdict", (content, one.default_factory.__name__)
        if kind in (Samples, *_SEQUENCES.values(), *_MAPPINGS.values()):
            return kind.__name__, content
        raise Unstorable(f"{path} (a {kind.__name__})")

    def content(self, one: Any, path: str) -> Any:  # noqa: ANN401
        """Return the state of a generator, an array itself, or the pairs for the entries of a container.

        Returns None for a sequence of which nothing is stored. Raises Unstorable.
        """
        if isinstance(one, GENERATORS):
            return state_of(one)
        try:
            if isinstance(one, torch.Tensor | np.ndarray):
                forms_of({"": one})
                return one
            if isinstance(one, dict):
                items = [(self.pack(key, path), self.pack(value, path)) for key, value in one.items()]
                return [item for item in items if not any(part is _OMITTED for part in item)]
            if _is_container(one):
                entries = [self.pack(value, path) for value in one]
                if not any(entry is _OMITTED for entry in entries):
                    return entries
                if all(entry is _OMITTED for entry in entries):
                    return None
        except RunError, TypeError, RecursionError:  # an array of objects, or a container within itself
            pass
        raise Unstorable(f"{path} (a {type(one).__name__})")


def _unpack(packed: tuple[str, Any], known: Mapping[str, object]) -> object:
    """Undo `_Packer.pack`."""
    unpack = partial(_unpack, known=known)
    match packed:
        case "value", value:
            return value
        case "path", path:
            return known[path]
        case "logger", name:
            return getLogger(name)
        case "generator", (state, processor):
            return new_generator(state, processor)
        case "parameter", tensor:
            return torch.nn.Parameter(tensor)
        case "deque", (entries, length):
            return deque(map(unpack, entries), length)
        case "defaultdict", (items, factory):
            return defaultdict(_FACTORIES[factory], {unpack(key): unpack(value) for key, value in items})
        case "Samples", entries:
            return Samples._make(map(unpack, entries))
        case kind, items if kind in _MAPPINGS:
            return _MAPPINGS[kind]({unpack(key): unpack(value) for key, value in items})
    return _SEQUENCES[packed[0]](map(unpack, packed[1]))


def _is_value(one: object) -> bool:
    return type(one) in _VALUES or isinstance(one, np.number | np.bool_ | np.str_)


def _is_same(one: object, other: object) -> bool:
    return one is other or (_is_value(one) and type(one) is type(other) and one == other)


def _is_container(one: object) -> bool:
    return isinstance(one, dict | list | tuple | set | frozenset | deque)


def _flat(entries: Mapping[object, object]) -> list[object]:
    return [*entries, *entries.values()]


def _is_stateless(one: object) -> bool:
    if isinstance(one, FunctionType):
        return not is_users_file(one.__code__.co_filename)
    if isinstance(one, type):
        return not is_users_class(one)
    return isinstance(one, _STATELESS) or any(map(partial(is_, one), GLOBAL_GENERATORS))


def _is_of_library(one: object) -> bool:
    """Return whether an object is neither the user's, nor a mere holder of values, nor declares a state."""
    is_holder = isinstance(one, type | FunctionType | MethodType | partial | CellType | SimpleNamespace)
    has_state = hasattr(type(one), "state_dict")
    return not (is_holder or has_state or _is_container(one) or is_users_class(type(one)))


def _references_of(one: object) -> tuple[str, ...]:
    """Return the special attributes through which an object holds further state."""
    match one:
        case FunctionType():
            return "__closure__", "__defaults__", "__kwdefaults__"
        case MethodType():
            return ("__self__",)
        case partial():
            return "func", "args", "keywords"
        case type():
            return ("__bases__",)
    return ("__class__",)


def _content_hash(one: object) -> object:
    """Return what changes with an object's content; `state_hash` alone reads only samples of large arrays."""
    if isinstance(one, GENERATORS):
        return state_hash(state_of(one))
    if isinstance(one, torch.Tensor) and not (one.is_meta or one.is_quantized or one.is_nested):
        values = one.detach().to_dense().resolve_conj().resolve_neg().cpu().contiguous()
        return one.shape, crc32(values.reshape(-1).view(torch.uint8).numpy().data)  # NumPy lacks bfloat16
    if isinstance(one, np.ndarray) and not one.dtype.hasobject:
        return one.shape, crc32(one.tobytes())
    return state_hash(one)


def _memory_of(one: object) -> range:
    """Return the addresses of an array; none for other objects."""
    if isinstance(one, torch.Tensor) and one.layout == torch.strided:
        storage = one.untyped_storage()
        return range(storage.data_ptr(), storage.data_ptr() + storage.nbytes())
    return range(one.ctypes.data, one.ctypes.data + one.nbytes) if isinstance(one, np.ndarray) else range(0)
