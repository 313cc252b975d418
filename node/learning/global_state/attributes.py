"""Finds what has changed in an object of a user, and restores that without pickle.

A resumed device creates the object again, with all that it held at first. Each of these parts has a path,
such as `self.layers[0]`. A checkpoint has the changes by path, and they are restored in place. So only values
that were created later must be of a type that can be stored; see packing.py.
"""

from collections import deque
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import partial
from types import CellType, FunctionType, MethodType, SimpleNamespace
from typing import Any
from zlib import crc32

import numpy as np
import torch
from torch import nn

from node.host.checkpoint import State
from node.learning.global_state.generators import GENERATORS, set_generator_state, state_of
from node.learning.global_state.module_variables import is_users_class, read_owner
from node.learning.global_state.object_state import state_hash
from node.learning.global_state.packing import (
    OMITTED,
    Packer,
    is_container,
    is_stateless,
    is_value,
    restore_tensor_,
    tensor_state,
    unpack,
)
from node.learning.global_state.shared_state import HEARSAY_PACKAGES

type Entries = dict[Any, object]

_HOLDERS = (type, FunctionType, MethodType, partial, CellType, SimpleNamespace)
_OF_A_MODULE = ("_parameters", "_buffers", "_modules")


class Unstorable(Exception):  # the name says what the value is
    """A value has changed, and a checkpoint cannot contain it. The message is its path."""


def has_state_dict(component: object) -> bool:
    """Return whether a component has a `state_dict` method that is not inherited from Hearsay or PyTorch."""
    method = getattr(type(component), "state_dict", None)
    return method is not None and _package_of(method) not in (*HEARSAY_PACKAGES, "torch")


class Attributes:
    """Tracks changes to an object's attributes, including nested ones, so that checkpoints can store them.

    Args:
        root: The object to track. Changes are relative to its state when tracking begins.
        is_stored_apart: Takes an object and an attribute name. Returns True if checkpoints already store
            that attribute elsewhere.
    """

    def __init__(
        self, root: object, is_stored_apart: Callable[[object, str], bool] = lambda *_: False
    ) -> None:
        self._root = root
        self._is_stored_apart = is_stored_apart
        self._objects: dict[str, Any] = {}
        self._paths: dict[int, str] = {}
        self._entries: dict[str, Entries] = {}
        self._hashes: dict[str, object] = {}
        waiting = deque([(root, "self", 0)])
        while waiting:
            waiting.extend(self._add(*waiting.popleft()))

    def _add(self, one: object, path: str, library_depth: int) -> Iterator[tuple[object, str, int]]:
        """Record an object's initial state, and yield the arguments of `_add` for each object it contains."""
        if id(one) in self._paths:
            return
        self._objects[path], self._paths[id(one)] = one, path
        if is_stateless(one):
            return
        if (entries := self._entries_of(one)) is None:
            self._hashes[path] = _content_hash(one)
            return
        library_depth += self._is_of_library(one) and not hasattr(type(one), "state_dict")
        if library_depth > 1:  # the inner workings of a writer or a progress bar are no state of the user
            entries = {name: value for name, value in entries.items() if isinstance(value, GENERATORS)}
        else:
            self._entries[path] = entries
        for number, (key, value) in enumerate(entries.items()):
            if not is_value(key):
                yield key, f"{path}[key {number}]", library_depth
            if not is_value(value):
                step = f"[{key!r}]" if is_value(key) else f"[entry {number}]"
                yield value, path + (step if is_container(one) else f".{key}"), library_depth

    def _is_of_library(self, one: object) -> bool:
        """Return whether an object is from a library and is not a container, function or similar holder."""
        if one is self._root or isinstance(one, _HOLDERS) or is_container(one) or is_users_class(type(one)):
            return False
        return isinstance(one, nn.Module) or _package_of(type(one)) != _package_of(type(self._root))

    def _entries_of(self, one: Any) -> Entries | None:  # noqa: ANN401
        """Return the items of a container, or the attributes of an object; None if it has neither."""
        if is_container(one):
            return dict(one) if isinstance(one, dict) else dict(enumerate(one))
        has_attributes = isinstance(one, _HOLDERS) or hasattr(one, "__dict__") or hasattr(one, "__slots__")
        if isinstance(one, (torch.Tensor, np.ndarray, *GENERATORS)) or not has_attributes:
            return None
        # Private attributes of a library are caches and flags, except in schedulers and the like.
        is_module = isinstance(one, nn.Module)
        has_caches = not is_users_class(type(one)) if is_module else self._is_of_library(one)
        has_caches &= is_module or not hasattr(type(one), "state_dict")
        found = {
            name: value
            for name, value in read_owner(one).items()
            if not (name.endswith("__") or self._is_stored_apart(one, name))
            if not (has_caches and name.startswith("_"))
            or name in _OF_A_MODULE
            or isinstance(value, GENERATORS)
        }
        return found | {name: getattr(one, name) for name in _references_of(one)}

    def changes(self, outside: Mapping[str, object], *, lacks_hooks: bool = False) -> State:
        """Return the changes since tracking began, keyed by attribute path, such as `self.layers[0]`.

        Raises `Unstorable` if a checkpoint cannot store a changed value.

        Args:
            outside: The model's layers and tensors and the device's data, by name. They are not copied.
            lacks_hooks: Whether the model has hooks that a resumed device would not have.
        """
        packer, found, flags = Packer(self._objects, outside), {}, list[str]()
        for path, one in self._objects.items():
            with _naming(path):
                if (change := self._change(one, path, packer, flags)) is not None:
                    found[path] = change
        # After `if not self.is_ready`, the stored flag would keep the object from creating what is omitted.
        if flags and (packer.has_omitted or lacks_hooks):
            raise Unstorable(f"{flags[0]} (a flag, beside a new function, hook, file or data set)")
        return found

    def _change(self, one: Any, path: str, packer: Packer, flags: list[str]) -> object:  # noqa: ANN401
        """Return the changes of the object at a path, or None if the object is unchanged.

        The paths of attributes that have become True are appended to `flags`.
        """
        if path in self._hashes:
            if isinstance(one, Iterator):  # nothing shows whether it has advanced
                raise TypeError("an iterator")
            is_changed = not packer.is_outside(one) and self._hashes[path] != _content_hash(one)
            return packer.content(one) if is_changed else None
        if path not in self._entries:
            return None
        before, now = self._entries[path], self._entries_of(one) or {}
        if is_container(one):
            pairs = zip([*now, *now.values()], [*before, *before.values()], strict=False)
            return (
                None
                if len(now) == len(before) and all(_is_same(*pair) for pair in pairs)
                else packer.content(one)
            )
        assigned = {}
        for name in (name for name in now if name not in before or not _is_same(now[name], before[name])):
            with _naming(f"{path}.{name}"):
                if (packed := packer.pack(now[name])) is not OMITTED:
                    assigned[name] = packed
                elif callable(old := before.get(name)) and _code_of(old) is not _code_of(now[name]):
                    raise TypeError("it has another function")
            if now[name] is True and name != "training":
                flags.append(f"{path}.{name}")
        deleted = [name for name in before if name not in now]
        return (assigned, deleted) if assigned or deleted else None

    def restore(self, changes: State, outside: Mapping[str, object]) -> None:
        """Apply a saved result of `changes` in place. Raises KeyError if a saved path no longer exists."""
        read = partial(unpack, known={**self._objects, **outside})
        for path, change in changes.items():
            one = self._objects[path]
            if isinstance(one, GENERATORS):
                set_generator_state(one, change)
            elif isinstance(one, torch.Tensor):
                restore_tensor_(one, change)
            elif isinstance(one, np.ndarray):
                one[...] = change
            elif isinstance(one, dict):
                one.clear()
                for key, value in [(read(key), read(value)) for key, value in change]:
                    one[key] = value
            elif is_container(one):
                one.clear()
                (one.update if isinstance(one, set) else one.extend)(map(read, change))
            else:
                assigned, deleted = change
                base: Any = type if isinstance(one, type) else object  # bypasses frozen classes and modules
                for name in deleted:
                    base.__delattr__(one, name)
                for name, value in assigned.items():
                    base.__setattr__(one, name, read(value))


@contextmanager
def _naming(path: str) -> Iterator[None]:
    """Re-raise any error in this context as `Unstorable` with the attribute's path, so training can go on."""
    try:
        yield
    except Unstorable:
        raise
    except Exception as error:
        raise Unstorable(f"{path} ({error if type(error) is TypeError else type(error).__name__})") from error


def _is_same(one: object, other: object) -> bool:
    return one is other or (is_value(one) and type(one) is type(other) and one == other)


def _code_of(function: object) -> object:
    return getattr(function, "__code__", function)


def _package_of(code: object) -> str:
    return str(getattr(code, "__module__", "")).partition(".")[0]


def _references_of(one: object) -> tuple[str, ...]:
    """Return the names of special attributes, such as `__closure__`, that may lead to more state."""
    match one:
        case FunctionType():
            return "__closure__", "__defaults__", "__kwdefaults__"
        case MethodType():
            return ("__self__",)
        case partial():
            return "func", "args", "keywords"
        case type():
            return ("__bases__",)
    return ("__class__",) if is_users_class(type(one)) else ()


def _content_hash(one: object) -> object:
    """Return a fingerprint to detect changes of an object. Arrays are hashed in full, not sampled."""
    if isinstance(one, GENERATORS):
        return state_hash(state_of(one))
    if isinstance(one, np.ndarray) and not one.dtype.hasobject:
        return one.shape, crc32(one.tobytes())
    if isinstance(one, torch.Tensor):
        with suppress(RuntimeError, ValueError):  # it has no plain values, as in a lazy layer
            values, is_trained, gradient = tensor_state(one)
            return values.shape, _checksum(values), is_trained, gradient is not None and _checksum(gradient)
        return None
    return state_hash(one)


def _checksum(tensor: torch.Tensor) -> int:
    flat = torch.empty(tensor.numel(), dtype=tensor.dtype, device="cpu")
    flat.view(tensor.shape).copy_(tensor.detach().to_dense())
    return crc32(flat.view(torch.uint8).numpy().data)  # NumPy lacks bfloat16
