"""cloudpickle, adapted to objects that must outlive their process and stay as they are in it."""
# See docs/decisions/studies.md#python-objects

import copyreg
import linecache
import marshal
import mmap
import re
import sys
from annotationlib import Format, ForwardRef, call_evaluate_function, get_annotations
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import cache, lru_cache
from hashlib import blake2b
from pathlib import Path
from pkgutil import resolve_name
from threading import RLock
from types import CodeType, FunctionType, ModuleType, NoneType
from typing import IO, Any, TypeAliasType, TypeVar

import cloudpickle
import numpy as np

from hearsay.objects.origin import (
    globals_read,
    is_annotator,
    is_installed,
    is_public,
    is_users,
    nested_code,
    variables_of,
)

CACHED_FUNCTION = type(cache(len))
_registering = RLock()
"""Held while modules are registered in cloudpickle, which has one list of them for the process."""


class Pickler(cloudpickle.Pickler):  # type: ignore[misc]
    """Pickles the user's own modules by value, tensors without the rest of their storage, and source lines.

    class_id: returns the id of a class; loaded objects share the classes of one id.
    """

    def __init__(self, file: IO[bytes], class_id: Callable[[type], str]) -> None:
        super().__init__(file, protocol=5)
        self._class_id = class_id
        self.lines: dict[str, dict[int, str]] = {}
        """Source of the pickled functions, by the file name that their copies have."""
        self.keywords: set[str] = set()
        """Names and strings in the pickled functions."""

    def reducer_override(self, obj: Any) -> Any:  # noqa: ANN401
        """Return how to rebuild an object, or NotImplemented for the usual way."""
        torch = sys.modules.get("torch")
        if isinstance(obj, CodeType):
            return marshal.loads, (marshal.dumps(self._with_source(obj)),)
        if isinstance(obj, ModuleType) and is_users(obj):
            return ModuleType, (obj.__name__,), variables_of(obj)
        if is_annotator(obj):
            return NoneType, ()
        if isinstance(obj, ForwardRef):  # it holds all variables of its module
            return ForwardRef, (obj.__forward_arg__,)
        if isinstance(obj, TypeAliasType) and not is_installed(obj):  # it would be pickled by name
            return _reduce_alias(obj)
        if isinstance(obj, TypeVar) and not _can_be_evaluated(obj):
            return TypeVar, (obj.__name__,)
        if is_public(obj):
            return resolve_name, (f"hearsay:{obj.__name__}",)
        if isinstance(obj, type | FunctionType):
            with _by_value(sys.modules.get(obj.__module__)):
                return self._class_as_copy(obj, super().reducer_override(obj))
        if isinstance(obj, CACHED_FUNCTION) and not is_installed(obj):  # it would be pickled by name
            return lru_cache if obj.cache_parameters()["maxsize"] else cache, (obj.__wrapped__,)
        if type(obj) is np.memmap and isinstance(obj.base, mmap.mmap) and obj.mode != "c":
            order = "C" if obj.flags.c_contiguous else "F"
            return np.memmap, (obj.filename, obj.dtype, "r", obj.offset, obj.shape, order)
        if torch and type(obj) is torch.Tensor and obj.layout == torch.strided and not obj.is_quantized:
            return _reduce_tensor(obj)
        if torch and isinstance(obj, torch.nn.Module) and torch.nn.utils.parametrize.is_parametrized(obj):
            # Such a module refuses pickle only because its class has no name to import.
            return copyreg.__newobj__, (type(obj),), vars(obj)  # type: ignore[attr-defined]
        return super().reducer_override(obj)

    def _dynamic_function_reduce(self, function: FunctionType) -> Any:  # noqa: ANN401
        """Reduce a twin of a function, since cloudpickle fails on annotations with undefined names."""
        twin = FunctionType(function.__code__, function.__globals__, closure=function.__closure__)
        for name in ("__name__", "__qualname__", "__module__", "__doc__", "__defaults__", "__kwdefaults__"):
            setattr(twin, name, getattr(function, name))
        vars(twin).update(vars(function))
        twin.__annotations__ = get_annotations(function, format=Format.FORWARDREF)
        reduced = super()._dynamic_function_reduce(twin)
        reduced[2][1]["__globals__"] |= globals_read(function)
        return reduced

    def _class_as_copy(self, obj: object, reduced: Any) -> Any:  # noqa: ANN401
        """Add the annotations of a class, which cloudpickle drops unless they have been read.

        Also give it another tracking id; else loading it here would overwrite the user's own class.
        """
        if reduced is NotImplemented or not isinstance(obj, type) or len(reduced) < 3:
            return reduced
        function, (*arguments, _, extra), (attributes, slots), *rest = reduced
        attributes.pop("__annotations_cache__", None)
        attributes.pop("__classdictcell__", None)  # a named tuple keeps the namespace of its definition
        if annotations := get_annotations(obj, format=Format.FORWARDREF):
            attributes["__annotations__"] = annotations
        return function, (*arguments, self._class_id(obj), extra), (attributes, slots), *rest

    def _with_source(self, code: CodeType) -> CodeType:
        """Return code with a file name of its own, since its cell or file may change or vanish."""
        for one in nested_code(code):
            words = (*one.co_varnames, *one.co_consts)
            self.keywords |= {word for word in words if isinstance(word, str) and word.isidentifier()}
        file = code.co_filename
        shown = Path(file).name if Path(file).is_file() else "cell"
        numbers = {number for one in nested_code(code) for *_, number in one.co_lines() if number}
        lines = {number: linecache.getline(file, number).rstrip() for number in sorted(numbers)}
        name = f"<{blake2b(repr(lines).encode(), digest_size=4).hexdigest()}>/{shown}"
        self.lines[name] = lines
        return _renamed(code, name)


def _renamed(code: CodeType, file: str) -> CodeType:
    constants = tuple(_renamed(one, file) if isinstance(one, CodeType) else one for one in code.co_consts)
    return code.replace(co_filename=file, co_consts=constants)


@contextmanager
def _by_value(module: ModuleType | None) -> Iterator[None]:
    """Let cloudpickle copy the functions and classes of a module, if it is the user's."""
    with _registering, ExitStack() as stack:
        if module and is_users(module) and module.__name__ not in cloudpickle.list_registry_pickle_by_value():
            cloudpickle.register_pickle_by_value(module)
            stack.callback(cloudpickle.unregister_pickle_by_value, module)
        yield


def _can_be_evaluated(variable: TypeVar) -> bool:
    try:
        _ = variable.__bound__, variable.__constraints__
    except NameError:
        return False
    return True


def _reduce_alias(alias: TypeAliasType) -> tuple[object, ...]:
    """Reduce what a `type` statement defines. A generic or recursive alias keeps only its name."""
    text = call_evaluate_function(alias.evaluate_value, Format.STRING)
    if alias.__type_params__ or alias.__name__ in re.findall(r"\w+", text):
        return ForwardRef, (alias.__name__,)
    return TypeAliasType, (alias.__name__, call_evaluate_function(alias.evaluate_value, Format.FORWARDREF))


def _reduce_tensor(tensor: Any) -> tuple[object, ...]:  # noqa: ANN401
    """Reduce a tensor to an array on the host. Torch would pickle the whole storage for each of its views."""
    import torch

    if tensor.requires_grad:
        return torch.Tensor.requires_grad_, (tensor.detach(),)
    if tensor.is_floating_point() and tensor.dtype not in (torch.float16, torch.float32, torch.float64):
        bits = {1: torch.int8, 2: torch.int16}[tensor.element_size()]  # numpy lacks bfloat16 and float8
        return torch.Tensor.view, (tensor.view(bits), tensor.dtype)
    return torch.tensor, (tensor.numpy(force=True),), vars(tensor) or None
