"""Hashes the contents of a Python object, such as a data set, so that two hashes reveal a change."""

from collections import Counter, deque
from collections.abc import Iterable
from contextlib import suppress
from hashlib import sha256
from io import IOBase
from itertools import count
from logging import Logger
from types import FunctionType, ModuleType, NoneType
from typing import Any

import numpy as np
import torch

from node.learning.global_state.module_variables import GLOBAL_GENERATORS, is_users_class

SAMPLED_ITEMS = 256
MAX_WHOLE_BYTES = 2**22
SAMPLED_ELEMENTS = 4096


def state_hash(start: object, ignored: Iterable[int] = (), kinds: tuple[type, ...] = (object,)) -> bytes:
    """Return a hash of all that an object holds, except the global generators and the objects with these ids.

    Long containers and large arrays are sampled, so the time hardly depends on the size of a data set.
    Of an object that is none of the `kinds`, only the type counts.
    """
    digest = sha256()
    seen: dict[int, object] = dict.fromkeys((*ignored, *map(id, GLOBAL_GENERATORS)))
    waiting = [start]
    while waiting:
        value = waiting.pop()
        if type(value) in (NoneType, bool, int, float, str, bytes):
            digest.update(value if isinstance(value, bytes) else f"{value!a} ".encode())
        elif id(value) not in seen:
            seen[id(value)] = value  # keeps a temporary alive, so that no other object gets its id
            waiting.append(type(value).__name__)
            with suppress(Exception):  # a lock, a connection or an HDF5 file does not expose its state
                waiting.extend(_parts(value) if isinstance(value, kinds) else ())
    return digest.digest()


def _parts(value: Any) -> Iterable[object]:  # noqa: ANN401
    """Yield what an object consists of. Unlike pickling, this also enters closures and local classes."""
    if isinstance(value, type | ModuleType | Logger | IOBase) or type(value).__module__ == "pyarrow.lib":
        return  # random access moves the position of a file, and Arrow's data are immutable
    if isinstance(value, FunctionType) or is_users_class(type(value)):
        yield getattr(value, "__dict__", None)  # `__getstate__` may omit a cache
    if isinstance(value, torch.Tensor | np.ndarray):
        yield from (value.shape, _elements(value))
    elif isinstance(value, dict):
        yield from (list(value), list(value.values()))
    elif isinstance(value, list | tuple | set | deque):
        yield str(Counter(map(type, value)))  # shows each None that a cache replaces
        yield from list(value)[:: -(len(value) // SAMPLED_ITEMS + 1)]  # from the end, where a log grows
    elif isinstance(value, FunctionType):
        yield from (value.__defaults__, value.__kwdefaults__)
        yield from (cell.cell_contents for cell in value.__closure__ or ())
    elif isinstance(value, count):  # Python 3.14 cannot pickle it
        yield repr(value)
    elif hasattr(type(value), "cache_info"):  # `functools.cache` does not expose its entries
        yield value.cache_info().misses
    else:
        yield from value.__reduce_ex__(4)[1:3]


def _elements(array: Any) -> object:  # noqa: ANN401
    if array.nbytes > MAX_WHOLE_BYTES:
        positions = np.random.default_rng(0).integers(array.shape, size=(SAMPLED_ELEMENTS, array.ndim))
        array = array[tuple(positions.T)]
    if isinstance(array, torch.Tensor):  # NumPy lacks bfloat16
        array = array.detach().flatten().contiguous().view(torch.uint8).numpy(force=True)
    return array.ravel().tolist() if array.dtype == object else array.tobytes()
