"""Finds what keeps a call of a user's function from repeating, by watching it and without a second call."""

import os
import random
import sys
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from itertools import count, islice
from numbers import Number
from zlib import crc32

import numpy as np
import torch

from node.learning.global_state.module_variables import find_variables

MAX_ITEMS = 200
MAX_DEPTH = 3
MAX_VALUES = 2**22
"""These limits keep a data set in a user's module from being read as a whole."""


@contextmanager
def watching(function: object) -> Iterator[list[str]]:
    """Yield a list that afterwards says what the code in the context did that a resumed run would not repeat.

    That is to change a variable of the user's files or of the function, or to draw a seed from the system.
    """
    found: list[str] = []
    before = _fingerprints(function)
    profiler = sys.getprofile()

    def notice_seed(_frame: object, event: str, called: object) -> None:
        if event == "c_call" and called is os.urandom:
            found.append("uses a random generator without a seed")

    if profiler is None:
        sys.setprofile(notice_seed)
    try:
        yield found
    finally:
        if profiler is None:
            sys.setprofile(None)
    for (owner, name), fingerprint in _fingerprints(function).items():
        if before.get((owner, name)) != fingerprint:
            is_anonymous = name.startswith("__") or name == "cell_contents"
            found.append("keeps state in " + ("a default or a closure" if is_anonymous else f"`{name}`"))


def _fingerprints(function: object) -> dict[tuple[int, str], object]:
    """Return a value for each of the user's variables that changes when the variable does."""
    scope = {"function": function}
    return {
        (key, name): _fingerprint(value, MAX_DEPTH)
        for key, (owner, values) in find_variables([scope]).items()
        for name, value in values.items()
        if owner is not scope and (not name.startswith("__") or name.endswith("defaults__"))
    }


def _fingerprint(value: object, depth: int) -> object:
    match value:
        case Number() | np.bool_() | str() | count():
            return repr(value)
        case torch.Tensor():
            with suppress(RuntimeError, TypeError, ValueError):  # sparse, quantised, or without values
                if value.numel() <= MAX_VALUES:
                    return crc32(
                        value.detach().cpu().contiguous().view(-1).view(torch.uint8).numpy().tobytes()
                    )
        case np.ndarray() if value.size <= MAX_VALUES and not value.dtype.hasobject:
            return crc32(value.tobytes())
        case np.random.Generator():
            return repr(value.bit_generator.state)
        case np.random.RandomState():
            return _fingerprint(value.get_state(), 1)
        case random.Random() if not isinstance(value, random.SystemRandom):
            return value.getstate()
        case torch.Generator():
            return _fingerprint(value.get_state().numpy(), 0)
        case dict() | list() | tuple() | set() | deque() if depth:
            items = value.values() if isinstance(value, dict) else value
            return len(value), [_fingerprint(one, depth - 1) for one in islice(items, MAX_ITEMS)]
    return None
