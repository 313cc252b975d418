"""The variables of users' code, of which each device of a worker has its own.

A file is imported once per process, so that its data are loaded once. The state that it creates at import
belongs to one device all the same. Modules, classes, instances and functions keep their identity, and a
worker swaps their variables; containers, generators and small arrays are copied.
"""

import random
import sys
from argparse import Namespace
from collections import deque
from collections.abc import Iterable
from contextlib import suppress
from copy import copy, deepcopy
from functools import partial
from itertools import count, cycle
from operator import is_
from pathlib import Path
from types import (
    BuiltinMethodType,
    CellType,
    FunctionType,
    MemberDescriptorType,
    MethodType,
    ModuleType,
    SimpleNamespace,
)
from typing import Any, TypeAlias

import numpy as np
import torch

from protocol.components.imports import PREFIX
from protocol.components.objects import loaded_classes
from protocol.host.custom_files import custom_files

Variables: TypeAlias = dict[int, tuple[Any, dict[str, Any]]]
"""Each owner with its values, by its `id`: the dict of a module, a class, instance, function or cell."""

STATEFUL = (
    *(torch.nn.Module, torch.optim.Optimizer, torch.optim.lr_scheduler.LRScheduler, count, cycle),
    *(torch.Generator, np.random.Generator, np.random.RandomState, random.Random),
)
GLOBAL_GENERATORS = (
    random.random.__self__,  # type: ignore[attr-defined]
    np.random.mtrand._rand,
    torch.default_generator,
)
"""A worker swaps the states of these, so variables that refer to them need no copies."""
MAX_COPIED_ITEMS = 1000
"""Longer containers, with those in them, count as data, and are shared."""
BYTES_PER_ITEM = 256
"""Bytes of an array that count as one item."""
_METHODS = (MethodType, BuiltinMethodType)
_UNSET = object()


def users_modules() -> list[ModuleType]:
    """Return the modules of the users' files that this process has imported."""
    return [module for name, module in sys.modules.copy().items() if name.startswith(PREFIX)]


def variable_title(name: str, scope: dict[str, Any]) -> str:
    """Return how messages name a variable of a module."""
    return f"the variable {name} of {Path(scope.get('__file__') or 'a package').name}"


def find_variables(others: Iterable[dict[str, Any]]) -> Variables:
    """Return the current variables of users' files and of other modules, and of all that these refer to."""
    scopes = [vars(module) for module in users_modules()]
    scopes += [one for one in others if "__file__" not in one or is_users_file(one["__file__"])]
    copier = VariableCopier({})
    for scope in scopes:
        copier.enter(scope, MAX_COPIED_ITEMS)
    return read_variables(copier.variables)


def read_variables(variables: Variables, classes: Iterable[type] = ()) -> Variables:
    """Return the current values of the same owners, and of further classes."""
    return {
        id(one): (one, read_owner(one)) for one in (*(owner for owner, _ in variables.values()), *classes)
    }


def write_variables(variables: Variables) -> None:
    """Bind variables to these values."""
    for owner, values in variables.values():
        if type(owner) is dict:  # later names stay: a submodule is imported only once
            owner.update(values)
            continue
        base: Any = type if isinstance(owner, type) else object  # bypasses frozen classes
        current = read_owner(owner)
        for name in current.keys() - values.keys():
            base.__delattr__(owner, name)
        for name, value in values.items():
            if current.get(name, _UNSET) is not value:
                base.__setattr__(owner, name, value)


def copy_variables(variables: Variables) -> Variables:
    """Return variables with copies of their mutable values, except data; aliases stay so."""
    return _copy(variables).variables


def shared_arrays(variables: Variables) -> list[Any]:
    """Return the arrays that `copy_variables` takes for data."""
    return _copy(variables).shared


def _copy(variables: Variables) -> "VariableCopier":
    copier = VariableCopier(variables)
    for owner, _ in variables.values():
        copier.enter(owner, MAX_COPIED_ITEMS)
    return copier


def read_owner(owner: Any) -> dict[str, Any]:  # noqa: ANN401
    """Return the variables, by name, of a module's `__dict__`, class, instance, function or closure cell."""
    if type(owner) is dict:
        return owner.copy()
    values = dict(getattr(owner, "__dict__", ()))
    if isinstance(owner, FunctionType):
        values |= {"__defaults__": owner.__defaults__, "__kwdefaults__": owner.__kwdefaults__}
    elif isinstance(owner, CellType):
        with suppress(ValueError):  # not assigned yet
            values["cell_contents"] = owner.cell_contents
    elif hasattr(type(owner), "__slots__"):
        slots = (
            k for c in type(owner).__mro__ for k, v in vars(c).items() if type(v) is MemberDescriptorType
        )
        values |= {name: getattr(owner, name) for name in slots if hasattr(owner, name)}
    return values


class VariableCopier:
    """Makes one device's copies of variables, starting from those in `source` where it has them."""

    def __init__(self, source: Variables) -> None:
        self._source = source
        self._copies: dict[int, Any] = {id(generator): generator for generator in GLOBAL_GENERATORS}
        self.variables: Variables = {}
        self.shared: list[Any] = []

    def enter(self, owner: object, max_items: int) -> None:
        """Copy the variables of an owner."""
        if id(owner) not in self.variables:
            values = dict(self._source[id(owner)][1]) if id(owner) in self._source else read_owner(owner)
            self.variables[id(owner)] = owner, values
            # A bound method such as `rng.normal` follows the copy of its object, so it comes last.
            for name, value in sorted(values.items(), key=lambda item: type(item[1]) in _METHODS):
                if not name.endswith("__") or FunctionType in (type(owner), type(value)):
                    values[name] = self.copied_variable(owner, name, value, max_items)

    def copied_variable(self, owner: object, name: str, value: Any, max_items: int) -> Any:  # noqa: ANN401
        """Return a device's version of one variable of an owner."""
        return self.copied(value, max_items)

    def copied(self, value: Any, max_items: int) -> Any:  # noqa: ANN401
        """Return a device's version of a value."""
        if id(value) in self._copies:
            return self._copies[id(value)]
        if isinstance(value, STATEFUL) or _is_buffer(value, max_items * BYTES_PER_ITEM):
            with suppress(TypeError, RuntimeError, NotImplementedError):  # it holds a lock or a file, say
                return deepcopy(value, self._copies)
        elif _is_buffer(value, sys.maxsize):
            self.shared.append(value)
        elif isinstance(value, list | dict | set | deque) or type(value) is tuple or _is_named_tuple(value):
            with suppress(TypeError):  # a frozen mapping
                return self._container(value, max_items) if len(value) <= max_items else value
        elif type(value) is partial:
            function, arguments, keywords = (
                self.copied(one, max_items) for one in (value.func, value.args, value.keywords)
            )
            self._copies[id(value)] = partial(function, *arguments, **keywords)
            vars(self._copies[id(value)]).update(vars(value))
        elif isinstance(value, MethodType) and is_users_class(type(value.__self__)):
            return MethodType(value.__func__, self.copied(value.__self__, max_items))
        elif isinstance(value, _METHODS) and id(value.__self__) in self._copies:
            own = self._copies[id(value.__self__)]
            return (
                MethodType(value.__func__, own)
                if isinstance(value, MethodType)
                else getattr(own, value.__name__)
            )
        elif isinstance(value, FunctionType | staticmethod | classmethod):
            self._function(value, max_items)
        elif isinstance(value, type):
            for one in filter(is_users_class, value.__mro__):
                self.enter(one, MAX_COPIED_ITEMS)
        elif max_items > 10 and (
            isinstance(value, SimpleNamespace | Namespace) or is_users_class(type(value))
        ):
            self.copied(type(value), max_items)
            self.enter(value, max_items * 3 // 4)  # a long list or chain of instances is data
        return self._copies.get(id(value), value)

    def _container(self, value: Any, max_items: int) -> Any:  # noqa: ANN401
        if isinstance(value, tuple):
            items = [self.copied(item, max_items // len(value)) for item in value]
            return value if all(map(is_, items, value)) else tuple.__new__(type(value), items)
        own = self._copies[id(value)] = copy(value)
        if not isinstance(value, set):
            for key, item in value.items() if isinstance(value, dict) else enumerate(value):
                if (copied := self.copied(item, max_items // len(value))) is not item:
                    own[key] = copied
        return own

    def _function(self, function: Any, max_items: int) -> None:  # noqa: ANN401
        self.copied(getattr(function, "__wrapped__", None), max_items)
        if not isinstance(function, FunctionType) or not is_users_file(function.__code__.co_filename):
            return
        code = function.__code__
        if code.co_name == "__annotate__":  # it evaluates annotations, and holds the namespace of its class
            return
        self.enter(function.__globals__, MAX_COPIED_ITEMS)
        for cell in function.__closure__ or ():
            self.enter(cell, max_items)
        # Most functions have no state, and each owner costs time in every turn.
        names_itself = code.co_name in (*code.co_names, *code.co_freevars)
        if names_itself or vars(function) or function.__defaults__ or function.__kwdefaults__:
            self.enter(function, max_items)


def _is_named_tuple(value: object) -> bool:
    return isinstance(value, tuple) and hasattr(value, "_make")


def is_users_class(kind: type) -> bool:
    """Say whether a class comes from a user's file or object file."""
    return kind in loaded_classes or is_users_file(getattr(sys.modules.get(kind.__module__), "__file__", ""))


def is_users_file(file: str) -> bool:
    """Return whether a file is user code: a custom component or a file it imports, unless installed."""
    return file in custom_files and "-packages/" not in file


def _is_buffer(value: object, max_bytes: int) -> bool:
    """Say whether a value is an array that cannot be a large data set: it is small, or still all zeros."""
    if isinstance(value, torch.Tensor) and value.layout == torch.strided and not value.is_meta:
        size = value.untyped_storage().nbytes()  # a copy of a view has all of it
    elif type(value) is np.ndarray and value.dtype.kind in "biufc":
        size = value.nbytes
    else:
        return False
    return size <= max_bytes or (
        size == value.nbytes and value.ndim > 0 and not (value[:1].any() or value.any())
    )
