"""Object files: custom components that the Python API got as objects, and not by the name of their file.

An object file has a line of JSON, then a pickle. Its name contains a hash of the whole object. Values that
may be samples are withheld from the pickle; the process that got the object lends a complete one to its
devices. It also lends an object in place of one that another version of Python has stored. Only `load_object`
unpickles.
"""

import linecache
import os
import pickle
import sys
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from importlib import import_module
from io import BytesIO
from pathlib import Path
from pkgutil import resolve_name
from typing import IO, Any, NoReturn
from weakref import WeakSet, WeakValueDictionary

from pydantic import BaseModel, ConfigDict, Field

from protocol.components.moved_modules import current_name, has_moved
from protocol.components.public_classes import FIRST_MODULES
from protocol.components.signature import signature
from protocol.errors import BadInput
from protocol.host.custom_files import custom_files

SUFFIX = ".object"
LENT = "HEARSAY_LENT_OBJECTS"
"""Environment variable with the temporary folders that have complete pickles."""
PYTHON = f"{sys.version_info.major}.{sys.version_info.minor}"
UNKNOWN = "unknown"
"""Version of Python behind a hash of release 0.10 or earlier, or one that another object has taken over."""
ARGUMENTS = {"data.kind": "data", "model.kind": "model", "task.kind": "task"}
"""Settings that have an argument of their own in the Python API."""
_LOAD = "hearsay.load(DIR, {})"
_RESUME = "hearsay.resume(DIR, {})"
_MAX_HEADER_BYTES = 2**24


class Header(BaseModel):
    """What can be known of an object without executing it."""

    model_config = ConfigDict(frozen=True)

    key: str
    """The setting that it was given for."""
    name: str
    is_instance: bool
    """Whether it is the component itself, and not a function or class that creates one."""
    parameters: tuple[str, ...] | None
    """None if it takes `**kwargs`."""
    keywords: tuple[str, ...]
    """Names and strings in its code, which it may read from `**kwargs`."""
    withheld: tuple[str, ...]
    """Names of the values that the pickle lacks."""
    python: str
    """Version that its bytecode belongs to; empty if it has none."""
    lines: dict[str, dict[int, str]]
    """Source of its functions by file and line number, for tracebacks."""
    hashed_by: str = Field(default_factory=lambda fields: UNKNOWN if fields.get("lines") else "")
    """Version whose bytecode the hash covers, including that of withheld values; empty if it covers none."""
    own_file: str = ""
    """If the object has taken the file name of another one: the name that its own hash has given it."""

    @property
    def has_foreign_bytecode(self) -> bool:
        """Whether the pickle needs another version of Python."""
        return self.python not in ("", PYTHON)

    @property
    def has_foreign_hash(self) -> bool:
        """Whether the same object may have another hash in this version of Python."""
        return self.hashed_by not in ("", PYTHON)

    @property
    def takes_loan(self) -> bool:
        """Whether an object that is passed again is loaded instead of the pickle."""
        return bool(self.withheld) or self.has_foreign_hash

    def line(self) -> bytes:
        """Return this header as the line of JSON that precedes the pickle in an object file."""
        return f"{self.model_dump_json()}\n".encode()


@dataclass(frozen=True, eq=False)
class Snapshot:
    """An object as it was when the Python API got it."""

    header: Header
    stored: bytes
    """Pickle without the withheld values."""
    complete: bytes


snapshots: WeakValueDictionary[str, Snapshot] = WeakValueDictionary()
"""By the name of their object file, for as long as a call or its result refers to them."""
loaded_classes: WeakSet[type] = WeakSet()
"""Users' classes from object files. Copies of an object share them, and each load resets their attributes."""


def snapshots_in(files: Iterable[Path]) -> list[Snapshot]:
    """Return the snapshots of this process that are loaded instead of these object files."""
    return [one for file in files if (one := snapshots.get(file.name)) and one.header.takes_loan]


def is_object(file: Path | None) -> bool:
    """Say whether the file of a custom component is an object file."""
    return file is not None and file.suffix == SUFFIX


def read_header(file: Path) -> Header:
    """Return the header of an object file; raises BadInput."""
    try:
        with file.open("rb") as stream:
            return Header.model_validate_json(stream.readline(_MAX_HEADER_BYTES))
    except OSError as error:
        raise BadInput(f"{file}: cannot be read ({error.strerror}); restore it") from error
    except ValueError as error:
        raise BadInput(f"{file}: is damaged; restore it, or repeat the run") from error


def require_complete(file: Path) -> None:
    """Raise BadInput if the user must pass a stored component again: for its bytecode or its data."""
    header = read_header(file)
    if header.has_foreign_bytecode and file.name not in snapshots:
        raise _foreign(header, _RESUME)
    if header.withheld and file.name not in snapshots:
        raise _lacking(header.key, ", ".join(header.withheld[:5]), _RESUME)


def _lacking(key: str, names: str, call: str) -> BadInput:
    reason = f"needs values that may be samples, which a run folder does not keep ({names})"
    return _pass_again(key, reason, call)


def _foreign(header: Header, call: str) -> BadInput:
    reason = f"{header.name} has bytecode of Python {header.python}, which Python {PYTHON} cannot run"
    return _pass_again(header.key, reason, call)


def _pass_again(key: str, reason: str, call: str) -> BadInput:
    argument = f"{ARGUMENTS[key]}=..." if key in ARGUMENTS else f'objects={{"{key}": ...}}'
    return BadInput(f"{key}: {reason}; pass the object again in Python, as in {call.format(argument)}")


def load_object(file: Path) -> tuple[str, Callable[..., object]]:
    """Return name and function of an object file; this executes code from it. Raises BadInput."""
    stored = _StoredObject(file, read_header(file))
    if stored.header.is_instance:
        return stored.header.name, stored.copy

    def call_copy(**arguments: object) -> object:
        try:
            return stored.copy()(**arguments)
        except (TypeError, ValueError) as error:  # as when torch refuses a stand-in by its type
            if stored.is_complete:
                raise
            raise _lacking(stored.header.key, ", ".join(stored.header.withheld), _LOAD) from error

    function = stored.copy()
    # A copy for each call: `lambda: module` must not give trial and training the same module, and withheld
    # values may be passed again later.
    if stored.is_complete and stored.header.key not in ("model.kind", "task.kind"):
        return stored.header.name, function
    lacking = getattr(function, "__abstractmethods__", None)
    vars(call_copy).update(__signature__=signature(function), __abstractmethods__=lacking)
    return stored.header.name, call_copy


@dataclass
class _StoredObject:
    file: Path
    header: Header

    def copy(self) -> Any:  # noqa: ANN401
        """Return a new copy of the object, which is complete if its withheld values are available."""
        header, source = self._newest()
        if header.has_foreign_bytecode:
            raise _foreign(header, _LOAD)
        _register_source(header)
        try:
            with _pickle_in(source) as stream:
                return _Unpickler(stream).load()
        except BadInput, MemoryError:
            raise
        except Exception as error:  # unpickling calls any code
            if isinstance(error, ImportError) and error.name == "torch":
                raise  # explained by the coordinator, which refuses that import
            reason = f"{type(error).__name__}: {error}".partition("\n")[0]
            raise BadInput(
                f"{header.key}: {header.name} cannot be restored from {self.file.name} ({reason}); use the "
                f'packages that it was stored with, or create it in a function in a file, "FILE:FUNCTION"'
            ) from error

    @property
    def is_complete(self) -> bool:
        """Whether a copy has all values."""
        return not self.header.withheld or self.file.name in snapshots or self._lent() is not None

    def _lent(self) -> Path | None:
        folders = filter(None, os.environ.get(LENT, "").split(os.pathsep))
        return next(filter(Path.is_file, (Path(folder, self.file.name) for folder in folders)), None)

    def _newest(self) -> tuple[Header, bytes | Path]:
        """Return header and pickle of the component: as the user has passed it again, or else as stored."""
        if self.header.takes_loan:
            if snapshot := snapshots.get(self.file.name):
                return snapshot.header, snapshot.complete
            if lent := self._lent():
                return read_header(lent), lent
        return self.header, self.file


def _pickle_in(source: bytes | Path) -> IO[bytes]:
    if isinstance(source, bytes):
        return BytesIO(source)
    stream = source.open("rb")
    stream.readline()
    return stream


def _register_source(header: Header) -> None:
    """Mark the code of an object as the user's, and let tracebacks show its lines."""
    for name, lines in header.lines.items():
        custom_files[name] = b""
        text = [f"{lines.get(number + 1, '')}\n" for number in range(max(lines, default=0))]
        linecache.cache[name] = (0, None, text, name)


class _Unpickler(pickle.Unpickler):
    def find_class(self, module: str, name: str) -> Any:  # noqa: ANN401
        if FIRST_MODULES.get(name.partition(".")[0]) == module:
            module = "hearsay"
        if has_moved(f"{module}.{name}"):
            return resolve_name(current_name(f"{module}.{name}"))
        if module.startswith("cloudpickle") and name == "subimport":  # restores a reference to a module
            return lambda imported: import_module(current_name(imported))
        found = super().find_class(module, name)

        def fill_class(skeleton: type, state: object) -> object:
            loaded_classes.add(skeleton)
            return found(skeleton, state)

        return fill_class if module.startswith("cloudpickle") and name == "_class_setstate" else found

    def persistent_load(self, pid: tuple[str, str, int | None, tuple[int, ...] | None]) -> "Withheld":
        return Withheld(*pid)


class Withheld:
    """Stand-in for a withheld value. It has the size of that value; any other use raises BadInput."""

    def __init__(self, key: str, name: str, length: int | None, shape: tuple[int, ...] | None) -> None:
        self._key, self._name, self._length = key, name, length
        if shape is not None:
            self.shape, self.ndim = shape, len(shape)

    def __len__(self) -> int:
        return self._refuse() if self._length is None else self._length

    def __getattr__(self, name: str) -> NoReturn:
        if name in ("__cuda_array_interface__", "__dlpack__"):  # torch probes these, and prints other errors
            raise AttributeError(name)
        self._refuse()

    def __repr__(self) -> str:
        return f"<withheld {self._name}>"

    def _refuse(self, *_arguments: object, **_keywords: object) -> NoReturn:
        raise _lacking(self._key, self._name, _LOAD)

    __bool__ = __call__ = __getitem__ = __iter__ = __str__ = __neg__ = __invert__ = _refuse
    __eq__ = __ne__ = __lt__ = __le__ = __gt__ = __ge__ = __add__ = __radd__ = __sub__ = __rsub__ = _refuse
    __mul__ = __rmul__ = __truediv__ = __rtruediv__ = __matmul__ = __rmatmul__ = __pow__ = _refuse
    __hash__ = object.__hash__
