"""cloudpickle, adapted to objects that must outlive their process and stay as they are in it."""
# See docs/decisions/studies.md#python-objects

import copyreg
import linecache
import marshal
import mmap
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import cache, lru_cache
from hashlib import blake2b
from pathlib import Path
from pkgutil import resolve_name
from threading import RLock
from types import CodeType, FunctionType, ModuleType
from typing import IO, Any

import cloudpickle
import numpy as np

from hearsay.objects.origin import is_installed, is_public, is_users, nested_code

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
            state = {name: value for name, value in vars(obj).items() if not name.startswith("__")}
            return ModuleType, (obj.__name__,), state
        if is_public(obj):
            return resolve_name, (f"hearsay:{obj.__name__}",)
        if isinstance(obj, type | FunctionType):
            with _by_value(sys.modules.get(obj.__module__)):
                return self._with_own_identity(obj, super().reducer_override(obj))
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

    def _with_own_identity(self, obj: object, reduced: Any) -> Any:  # noqa: ANN401
        """Give a class another tracking id; else loading it here would overwrite the user's own class."""
        if reduced is NotImplemented or not isinstance(obj, type) or len(reduced) < 3:
            return reduced
        function, (*arguments, _, extra), *rest = reduced
        return function, (*arguments, self._class_id(obj), extra), *rest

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


def _reduce_tensor(tensor: Any) -> tuple[object, ...]:  # noqa: ANN401
    """Reduce a tensor to an array on the host. Torch would pickle the whole storage for each of its views."""
    import torch

    if tensor.requires_grad:
        return torch.Tensor.requires_grad_, (tensor.detach(),)
    if tensor.is_floating_point() and tensor.dtype not in (torch.float16, torch.float32, torch.float64):
        bits = {1: torch.int8, 2: torch.int16}[tensor.element_size()]  # numpy lacks bfloat16 and float8
        return torch.Tensor.view, (tensor.view(bits), tensor.dtype)
    return torch.tensor, (tensor.numpy(force=True),), vars(tensor) or None
