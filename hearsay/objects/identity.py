"""A hash of an object that is the same in every process.

Pickles are not: they depend on addresses, on the order of sets, on line numbers and on random ids of classes.
"""

import dis
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from enum import Enum
from hashlib import blake2b
from importlib.util import find_spec
from io import BytesIO
from itertools import chain, pairwise
from pathlib import Path
from types import BuiltinFunctionType, CodeType, FunctionType, ModuleType
from typing import Any, TypeVar

import numpy as np

from hearsay.objects.origin import globals_read, is_annotator, is_public, is_users_file, modules_imported
from hearsay.objects.pickler import Pickler
from protocol.components.imports import imported_files
from protocol.components.moved_modules import former_module
from protocol.components.public_classes import FIRST_MODULES

_SCALARS = frozenset({type(None), type(...), type(NotImplemented), bool, int, float, complex, str})
_CACHES = (
    "__slotnames__",
    "__annotations__",
    "__firstlineno__",
    "__static_attributes__",
    "__doc__",
    "_abc_impl",
)
"""Attributes of a class that depend on its use, on its place in a file, or on the version of Python."""
_SCHEMAS = tuple(
    f"__pydantic_{name}__" for name in ("core_schema", "validator", "serializer", "setattr_handlers")
)
"""What pydantic derives from the fields of a class; it contains addresses."""
_END: Any = object()


def identity(root: object, expand: Callable[[Any, Pickler], Iterable[object]] | None = None) -> str:
    """Return a hash of all code and values that an object refers to; installed code counts by its name.

    expand: replaces `parts_of`.
    """
    digest, pickler = blake2b(digest_size=6), Pickler(BytesIO(), lambda _: "")
    seen: dict[int, tuple[int, object]] = {}  # holds each object, so that no id is used twice
    stack: list[Iterator[Any]] = [iter([root])]
    while stack:
        one = next(stack[-1], _END)
        if one is _END:
            stack.pop()
            digest.update(b")")
        elif type(one) in _SCALARS:
            digest.update(f"{one!r},".encode())
        elif type(one) in (bytes, bytearray, memoryview):
            digest.update(b"%d:" % len(one))
            digest.update(one)
        elif id(one) in seen:
            digest.update(b"@%d," % seen[id(one)][0])
        else:
            if not isinstance(one, tuple | frozenset | CodeType | np.dtype | np.generic):
                seen[id(one)] = len(seen), one
            digest.update(f"{type(one).__name__}(".encode())
            stack.append(iter((expand or parts_of)(one, pickler)))
    return digest.hexdigest()


def parts_of(one: Any, pickler: Pickler) -> Iterable[object]:  # noqa: ANN401
    """Return what an object consists of."""
    if type(one) in (tuple, list):
        return chain(one)
    if type(one) is dict:
        return chain.from_iterable(one.items())
    if type(one) in (set, frozenset):
        return sorted(one, key=repr)
    if type(one) is np.ndarray and not one.dtype.hasobject:
        return str(one.dtype), one.shape, np.ascontiguousarray(one).reshape(-1).view(np.uint8).data
    if isinstance(one, TypeVar):
        return (one.__name__,)
    if isinstance(one, CodeType):
        counts = one.co_argcount, one.co_posonlyargcount, one.co_kwonlyargcount, one.co_flags
        names = one.co_names, one.co_varnames, one.co_freevars, one.co_cellvars
        return *_instructions(one), one.co_exceptiontable, counts, names
    if is_annotator(one):
        return ()
    if is_public(one):
        return FIRST_MODULES[one.__name__], one.__name__
    reduced = pickler.reducer_override(one)
    if isinstance(one, type | FunctionType) and reduced is NotImplemented:
        return former_module(one.__module__), one.__qualname__
    if isinstance(one, FunctionType):
        return _parts_of_function(one)
    if isinstance(one, type) and len(reduced) > 2:
        members = {m.name: m.value for m in one} if issubclass(one, Enum) else None
        state = {name: value for name, value in reduced[2][0].items() if name not in _CACHES + _SCHEMAS}
        return one.__qualname__, type(one), one.__bases__, members, state
    if reduced is NotImplemented:
        reduce = pickler.dispatch_table.get(type(one))
        reduced = reduce(one) if reduce else one.__reduce_ex__(4)
    if isinstance(reduced, str):
        is_named = isinstance(one, BuiltinFunctionType | ModuleType) or hasattr(one, "__module__")
        return former_module(one.__module__) if is_named else "", reduced
    return *reduced[:3], *(list(items or ()) for items in reduced[3:5])


def _instructions(code: CodeType) -> tuple[object, ...]:
    """Return bytecode and constants, without the line number that the body of a class stores."""
    if "__firstlineno__" not in code.co_names:
        return code.co_code, code.co_consts
    return tuple(
        (step.opname, step.argval if step.opname == "LOAD_CONST" else step.arg)
        for step, following in pairwise(dis.get_instructions(code))
        if following.argval != "__firstlineno__"
    )


def _parts_of_function(function: FunctionType) -> Iterator[object]:
    code = function.__code__
    yield from (code, function.__defaults__, function.__kwdefaults__, function.__closure__, vars(function))
    yield globals_read(function)
    for module in modules_imported(code):  # devices import these themselves, when the function runs
        with suppress(ImportError, OSError, ValueError):
            spec = find_spec(module.partition(".")[0])
            if spec and spec.origin and is_users_file(spec.origin):
                file = Path(spec.origin)
                beside = sorted(file.parent.rglob("*.py")) if spec.submodule_search_locations else [file]
                yield [one.read_bytes() for one in (*beside, *imported_files(file).values())]
