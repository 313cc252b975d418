"""Finds what keeps a call of a user's function from repeating, by watching it and without a second call."""

import os
import sys
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager
from numbers import Number

import numpy as np
import torch

from node.learning.global_state.module_variables import STATEFUL, find_variables
from node.learning.global_state.object_state import state_hash

_CONTAINERS = (torch.Tensor, np.ndarray, dict, list, tuple, set, deque)
_WATCHED = (Number, np.generic, str, np.random.BitGenerator, *_CONTAINERS, *STATEFUL)
"""Other objects of libraries may fill caches, which change no result."""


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


def _fingerprints(function: object) -> dict[tuple[int, str], bytes | None]:
    """Return a hash of each variable of the user's modules, objects and functions."""
    scope = {"function": function}
    variables = find_variables([scope])
    return {
        (key, name): state_hash(value, variables, _WATCHED) if isinstance(value, _WATCHED) else None
        for key, (owner, values) in variables.items()
        for name, value in values.items()
        if owner is not scope and (not name.startswith("__") or name.endswith("defaults__"))
    }
