"""Everything that a forward pass can change in a model or a task: tensors, attributes and containers."""

import logging
import zlib
from collections import deque
from collections.abc import Callable, Hashable, Iterator, Mapping
from functools import partial
from numbers import Number
from types import ModuleType
from typing import Any

import numpy as np
import torch
from torch import nn

from node.workloads.data.reader import as_numpy

MAX_COPIED_BYTES = 2**20
"""Frozen parameters above this size are only summed, since a copy would double a large model."""
_OF_TORCH = vars(nn.Module()).keys() - {"training"}
_OF_OPACUS = {"activations", "max_batch_len"}
"""What its hooks keep in a layer with parameters."""


class State:
    """A snapshot of all that can be reached from some objects, by name."""

    def __init__(self, roots: Mapping[str, object]) -> None:
        self._roots = roots
        self._restorers = [_restorer(value) for _, value in self._walk()]

    def restore_(self) -> None:
        """Return the objects to the snapshot."""
        for restore in self._restorers:
            if restore:
                restore()

    def checksums(self) -> dict[str, Hashable]:
        """Return a checksum of each value as it is now."""
        return {name: _checksum(value) for name, value in self._walk()}

    def _walk(self) -> Iterator[tuple[str, Any]]:
        queue, seen = deque(self._roots.items()), dict[int, object]()
        while queue:
            name, value = queue.popleft()
            yield name, value
            if id(value) not in seen:
                seen[id(value)] = value
                queue.extend((f"{name}.{key}".lstrip("."), child) for key, child in _children(value))


def _children(value: Any) -> list[tuple[object, Any]]:  # noqa: ANN401  # of a user
    if isinstance(value, nn.Module):
        tables = (vars(value), value._parameters, value._buffers, value._modules)
        hidden = _OF_TORCH | _OF_OPACUS if tables[1] else _OF_TORCH
        own = [pair for pair in tables[0].items() if pair[0] not in hidden]
        return [*own, *(pair for table in tables[1:] for pair in table.items())]
    if isinstance(value, dict):
        return list(value.items())
    if isinstance(value, list | tuple | deque):
        return list(enumerate(value))
    return list(vars(value).items()) if _has_attributes(value) else []


def _has_attributes(value: object) -> bool:
    is_shared = isinstance(value, type | ModuleType | logging.Logger)
    return hasattr(value, "__dict__") and not is_shared and not isinstance(value, torch.Tensor)


def _checksum(value: object) -> Hashable:
    if isinstance(value, torch.Tensor):
        dense = value.detach().to_dense()
        value = as_numpy(dense.sum(-1) if _is_large_and_frozen(value) else dense)
    if isinstance(value, np.ndarray):
        return value.shape, zlib.crc32(value.tobytes())
    if isinstance(value, Number | np.generic | str | bytes):
        return repr(value)  # NaN equals itself
    return frozenset(value) if isinstance(value, set) else type(value).__qualname__


def _is_large_and_frozen(value: torch.Tensor) -> bool:
    return isinstance(value, nn.Parameter) and not value.requires_grad and value.nbytes > MAX_COPIED_BYTES


def _restorer(value: Any) -> Callable[[], object] | None:  # noqa: ANN401  # of a user
    """Return a function that gives an object its present content again, in place."""
    if isinstance(value, torch.Tensor):
        if value.layout != torch.strided or _is_large_and_frozen(value):
            return None
        return partial(_restore_tensor_, value, value.detach().clone())
    if isinstance(value, np.ndarray):
        return partial(np.copyto, value, value.copy()) if value.flags.writeable else None
    tables: list[Any]
    if isinstance(value, nn.Module):
        tables = [vars(value), value._parameters, value._buffers, value._modules]
    elif isinstance(value, dict | list | deque | set):
        tables = [value]
    else:
        tables = [vars(value)] if _has_attributes(value) else []
    saved = [(table, dict(table) if isinstance(table, dict) else list(table)) for table in tables]

    def restore() -> None:
        for table, content in saved:
            _refill_(table, content)

    return restore


def _restore_tensor_(tensor: torch.Tensor, values: torch.Tensor) -> None:
    if tensor.shape != values.shape or not torch.equal(tensor, values):
        tensor.data = values.clone()


def _refill_(container: Any, content: Any) -> None:  # noqa: ANN401  # a dict, list, deque or set
    """Leave an unchanged container alone: it may be immutable, or in use by another thread."""
    now, before = ([*one, *one.values()] if isinstance(one, dict) else one for one in (container, content))
    if list(map(id, now)) != list(map(id, before)):
        container.clear()
        (container.update if isinstance(container, dict | set) else container.extend)(content)
