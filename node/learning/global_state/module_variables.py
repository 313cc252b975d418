"""The module-level variables of users' files, of which each device of a worker has its own.

A file is imported once per process, so that its data are loaded once. A generator or a model that it creates
at import belongs to one device all the same, as it does in a process of its own.
"""

import random
import sys
from collections import deque
from contextlib import suppress
from copy import copy, deepcopy
from typing import Any, TypeAlias

import numpy as np
import torch

from protocol.host.own_imports import PREFIX

Variables: TypeAlias = dict[str, dict[str, Any]]
"""Values by the names of module and variable."""

STATEFUL = (torch.nn.Module, torch.Generator, np.random.Generator, np.random.RandomState, random.Random)
MAX_COPIED_ITEMS = 1000
"""Longer containers, with those in them, count as data, and are shared like arrays and all other objects."""


def own_modules() -> list[str]:
    """Return the names of the modules that were imported from users' files."""
    return [name for name in sys.modules.copy() if name.startswith(PREFIX)]


def read_variables(modules: list[str]) -> Variables:
    """Return the current values of all variables of some modules."""
    return {name: vars(sys.modules[name]).copy() for name in modules}


def write_variables(variables: Variables) -> None:
    """Bind variables to these values."""
    for name, values in variables.items():
        vars(sys.modules[name]).update(values)


def copy_variables(variables: Variables) -> Variables:
    """Return variables with copies of generators, torch modules and short containers; aliases stay so."""
    copies: dict[int, Any] = {}

    def copied(value: object, max_items: int = MAX_COPIED_ITEMS) -> object:
        if isinstance(value, STATEFUL):
            with suppress(TypeError, RuntimeError, NotImplementedError):  # it holds a lock or a file, say
                return deepcopy(value, copies)
        if not isinstance(value, list | dict | set | deque) or len(value) > max_items:
            return copies.get(id(value), value)
        if id(value) not in copies:
            copies[id(value)] = copy(value)
            if not isinstance(value, set):
                for key, item in value.items() if isinstance(value, dict) else enumerate(value):
                    if (own := copied(item, max_items // len(value))) is not item:
                        copies[id(value)][key] = own
        return copies[id(value)]

    return {
        module: {name: value if name.startswith("__") else copied(value) for name, value in values.items()}
        for module, values in variables.items()
    }
