"""Looks into the objects of users' code: hashes their contents, and finds their random generators."""

import copyreg
import gc
import random
import sys
from collections import Counter, deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from hashlib import sha256
from io import IOBase
from itertools import count, cycle
from logging import Logger
from types import FunctionType, ModuleType, NoneType
from typing import Any

import numpy as np
import torch

from node.learning.global_state.module_variables import (
    GLOBAL_GENERATORS,
    MAX_COPIED_ITEMS,
    is_users_class,
    users_modules,
    variable_title,
)

SAMPLED_ITEMS = 256
MAX_WHOLE_BYTES = 2**22
SAMPLED_ELEMENTS = 4096
_SCALARS = (NoneType, bool, int, float, str, bytes)
_GENERATORS = (
    np.random.Generator,
    np.random.RandomState,
    np.random.BitGenerator,
    random.Random,
    torch.Generator,
)


def _walk(
    start: object, parts_of: Callable[[Any], Iterable[object]], seen: dict[int, object]
) -> Iterator[object]:
    """Yield an object and all that it holds, except those in `seen`. Only scalars may come several times."""
    waiting = [start]
    while waiting:
        value = waiting.pop()
        if type(value) in _SCALARS:
            yield value
        elif id(value) not in seen:
            seen[id(value)] = value  # keeps a temporary alive, so that no other object gets its id
            yield value
            with suppress(Exception):  # a lock, a connection or an HDF5 file does not expose its state
                waiting.extend(parts_of(value))


def state_hash(start: object, ignored: Iterable[int] = ()) -> bytes:
    """Return a hash of all that an object holds, except the global generators and the objects with these ids.

    Long containers and large arrays are sampled, so the time hardly depends on the size of a data set.
    """
    digest = sha256()
    for value in _walk(start, _parts, dict.fromkeys((*ignored, *map(id, GLOBAL_GENERATORS)))):
        shown = value if type(value) in _SCALARS else type(value).__name__
        digest.update(shown if isinstance(shown, bytes) else f"{shown!a} ".encode())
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
    elif isinstance(value, count | cycle):
        yield from copyreg.dispatch_table[type(value)](value)[1]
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


def held_generator() -> str:
    """Describe the first variable of users' modules that leads to a generator; empty if there is none.

    A worker imports a module only once, so its devices would all start from the same state of such a
    generator, even of one without a seed.
    """
    scopes = gc.get_referents(*sys.modules.values())  # a library's function must not lead to its globals
    seen = {id(skipped): skipped for skipped in (*scopes, *GLOBAL_GENERATORS)}
    for module in users_modules():
        for name, value in vars(module).copy().items():
            if not name.endswith("__") and any(map(_has_random_state, _walk(value, _referents, seen))):
                return f"the random generator in {variable_title(name, vars(module))}"
    return ""


def _has_random_state(value: object) -> bool:
    return isinstance(value, _GENERATORS) and not isinstance(value, random.SystemRandom)


def _referents(value: object) -> list[object]:
    """Return what a value holds. Unlike a worker's copier, this also looks into the objects of libraries."""
    if isinstance(value, ModuleType | Logger) or (isinstance(value, type) and not is_users_class(value)):
        return []
    if isinstance(value, np.ndarray) and value.dtype == object:  # the garbage collector does not see these
        return list(value.flat[:MAX_COPIED_ITEMS])
    return gc.get_referents(value)[:MAX_COPIED_ITEMS]  # a longer container is data
