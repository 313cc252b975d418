"""Pickles an object without the values in it that may be samples.

Nothing tells samples from other arrays and lists, so all of them are withheld, except the weights of modules.
"""

import gc
import io
import logging
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping, Sized
from contextlib import suppress
from functools import partial
from types import BuiltinFunctionType, CodeType, FunctionType, MethodType, ModuleType
from typing import IO, Any

from hearsay.objects.origin import globals_read, is_installed, is_users, variables_of
from hearsay.objects.pickler import CACHED_FUNCTION, Pickler
from protocol.dataset import Dataset

MAX_ITEMS = 16
"""Length of a list that counts as a setting, such as the widths of layers."""
MAX_VALUES = 512
"""Values in an object that counts as a configuration."""
MAX_CHARACTERS = 200
_CODE = (type, FunctionType, BuiltinFunctionType, CodeType, ModuleType, CACHED_FUNCTION, logging.Logger)
_OF_TORCH = ("_parameters", "_buffers", "_modules")


class WithholdingPickler(Pickler):
    """Replaces the values that an object captures, and that may be samples, by stand-ins."""

    def __init__(self, file: IO[bytes], class_id: Callable[[type], str], key: str) -> None:
        super().__init__(file, class_id)
        self._key = key
        self._suspects: dict[int, tuple[str, object]] = {}
        self._weights: set[int] = set()
        self.withheld: dict[str, None] = {}
        """Names of the replaced values, in order."""

    def dump(self, obj: object) -> None:
        """Pickle an object."""
        self._examine(_attributes(obj))
        super().dump(obj)

    def persistent_id(self, obj: Any) -> tuple[object, ...] | None:  # noqa: ANN401
        """Return the arguments of the stand-in for a withheld value; pickle calls this for every value."""
        if id(obj) in self._suspects and id(obj) not in self._weights:
            name = self._suspects[id(obj)][0]
            self.withheld[name] = None
            return self._key, name, *_size(obj)
        if isinstance(obj, Dataset):
            self._examine(_attributes(obj.collate))
            fields = {name: one for name, one in vars(obj).items() if one is not None and name != "collate"}
            self._suspects |= {id(one): (name, one) for name, one in fields.items()}
        elif _is_module(obj):
            self._weights |= {id(one) for one in (*obj._parameters.values(), *obj._buffers.values())}
            # Other attributes of a library's modules are its masks, caches and configurations.
            is_custom, data = not is_installed(type(obj)), sys.modules["torch"].utils.data
            self._examine(
                (name, one)
                for name, one in vars(obj).items()
                if (is_custom and name not in _OF_TORCH) or isinstance(one, data.Dataset | data.DataLoader)
            )
        elif isinstance(obj, FunctionType) and not is_installed(obj):
            self._examine(_captured(obj))
        elif (isinstance(obj, type) and not is_installed(obj)) or (type(obj) is ModuleType and is_users(obj)):
            self._examine(variables_of(obj).items())
        return None

    def _examine(self, values: Iterable[tuple[str, object]]) -> None:
        max_items = 0 if self._key == "data.kind" else MAX_ITEMS
        for name, value in values:
            is_known = id(value) in self._suspects or isinstance(value, Dataset)  # its fields are withheld
            if not is_known and may_be_samples(value, max_items):
                self._suspects[id(value)] = name, value


def may_be_samples(value: object, max_items: int) -> bool:
    """Say whether a value has arrays, tables, data sets, files, long lists or long texts, outside modules."""
    waiting, seen = [value], set[int]()
    for number, one in enumerate(waiting):
        if id(one) in seen or isinstance(one, _CODE) or _is_module(one):
            continue
        seen.add(id(one))
        if isinstance(one, str | bytes):
            is_large = len(one) > MAX_CHARACTERS
        elif isinstance(one, list | tuple | set | frozenset):
            is_large = len(one) > max_items
        elif isinstance(one, Mapping):
            is_large = len(one) > max_items and not all(str(key).isidentifier() for key in one)
        else:
            is_sized = isinstance(one, Sized) and getattr(one, "shape", None) != () and type(one) is not range
            is_image = hasattr(type(one), "getbands")
            is_large = is_sized or is_image or (isinstance(one, io.IOBase) and not _is_output(one))
        if is_large or number > MAX_VALUES:
            return True
        if isinstance(one, Mapping):
            waiting += one.values()
        elif not _is_output(one):
            waiting += gc.get_referents(one)
    return False


def _is_output(value: object) -> bool:
    return value is sys.stdout or value is sys.stderr


def _is_module(value: object) -> bool:
    return "torch" in sys.modules and isinstance(value, sys.modules["torch"].nn.Module)


def _captured(function: FunctionType) -> Iterator[tuple[str, object]]:
    """Yield the globals, closure variables, defaults and attributes of a function, each with its name."""
    code = function.__code__
    yield from globals_read(function).items()
    for name, cell in zip(code.co_freevars, function.__closure__ or (), strict=True):
        with suppress(ValueError):  # not assigned yet
            yield name, cell.cell_contents
    yield from zip(
        code.co_varnames[: code.co_argcount][::-1], (function.__defaults__ or ())[::-1], strict=False
    )
    yield from (function.__kwdefaults__ or {}).items()
    yield from vars(function).items()


def _attributes(part: object) -> Iterator[tuple[str, object]]:
    """Yield what a partial function, a method or an instance holds, each with a name."""
    if isinstance(part, partial):
        yield from _attributes(part.func)
        yield from ((f"argument {number + 1}", one) for number, one in enumerate(part.args))
        yield from part.keywords.items()
    elif isinstance(part, MethodType):
        is_container = isinstance(part.__self__, Sized)
        yield from [("self", part.__self__)] if is_container else _attributes(part.__self__)
    elif not isinstance(part, (*_CODE, Dataset)) and not _is_module(part):
        named = dict(getattr(part, "__dict__", {}))
        slots = (one for one in gc.get_referents(part) if one is not getattr(part, "__dict__", None))
        yield from (*named.items(), *(("an attribute", one) for one in slots))


def _size(value: Any) -> tuple[int | None, tuple[int, ...] | None]:  # noqa: ANN401
    """Return length and shape of a value, where it has them."""
    length, shape = None, getattr(value, "shape", None)
    with suppress(TypeError, NotImplementedError):
        length = len(value)
    return length, tuple(shape) if isinstance(shape, tuple) else None
