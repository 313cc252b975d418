"""Finds the random generators that users' modules hold.

A process per device imports a module once for each device. A worker imports it only once, so its devices
would all start from the same state of such a generator, even of one without a seed.
"""

import gc
import random
import sys
from logging import Logger
from types import ModuleType

import numpy as np
import torch

from node.learning.global_state.module_variables import (
    GLOBAL_GENERATORS,
    MAX_COPIED_ITEMS,
    is_users_class,
    users_modules,
    variable_title,
)

_GENERATORS = (
    np.random.Generator,
    np.random.RandomState,
    np.random.BitGenerator,
    random.Random,
    torch.Generator,
)


def held_generator() -> str:
    """Describe the first variable of users' modules that leads to a generator; empty if there is none."""
    scopes = gc.get_referents(*sys.modules.values())  # a library's function must not lead to its globals
    seen = {id(skipped): skipped for skipped in (*scopes, *GLOBAL_GENERATORS)}
    for module in users_modules():
        for name, value in vars(module).copy().items():
            if not name.endswith("__") and _leads_to_generator(value, seen):
                return f"the random generator in {variable_title(name, vars(module))}"
    return ""


def _leads_to_generator(start: object, seen: dict[int, object]) -> bool:
    waiting = [start]
    while waiting:
        value = waiting.pop()
        if id(value) in seen:
            continue
        if isinstance(value, _GENERATORS) and not isinstance(value, random.SystemRandom):  # it has no state
            return True
        if referents := _referents(value):
            seen[id(value)] = value
            waiting.extend(referents)
    return False


def _referents(value: object) -> list[object]:
    """Return what a value holds. Unlike a worker's copier, this also looks into the objects of libraries."""
    if isinstance(value, ModuleType | Logger) or (isinstance(value, type) and not is_users_class(value)):
        return []
    if isinstance(value, np.ndarray) and value.dtype == object:  # the garbage collector does not see these
        return list(value.flat[:MAX_COPIED_ITEMS])
    return gc.get_referents(value)[:MAX_COPIED_ITEMS]  # a longer container is data
