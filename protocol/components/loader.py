"""Loads and calls functions of the user, which experiments name as `FILE:FUNCTION`.

A function gets what its parameters name: values from its caller, and options from the experiment file.
FILE is a Python file, an installed module, or an object file that the Python API has written.
"""

import ast
import os
import re
import sys
import traceback
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from functools import cache, partial
from hashlib import blake2b
from importlib import import_module
from importlib.util import find_spec, module_from_spec
from pathlib import Path
from threading import RLock
from types import ModuleType

from protocol.components.imports import import_file, imported_files
from protocol.components.moved_modules import current_name
from protocol.components.objects import ARGUMENTS, SUFFIX, Header, is_object, load_object, read_header
from protocol.components.signature import signature
from protocol.errors import BadInput, HearsayError, nearest
from protocol.host.bundled import PACKAGES
from protocol.host.custom_files import custom_files
from protocol.host.device_cache import device_cache
from protocol.host.system import open_current_folder

_FILES = (".py", SUFFIX)
_is_importing: ContextVar[bool] = ContextVar("_is_importing", default=False)
_calling = RLock()
"""Held by the coordinator to import a file or to call a function."""
_coordinator_folder: ContextVar[str | None] = ContextVar("_coordinator_folder", default=None)
"""Folder of components that the coordinator calls; None on devices, which have it as their current one."""
TRACEBACK_HEADER = "error in"
"""Marks the first line of the traceback of a user's code; the coordinator relays all lines after it."""


def find_custom(name: str, folder: Path, key: str) -> str:
    """Return a custom component with the absolute path of its file, or as it is if its module is installed.

    name: as in an experiment file in folder, `net:build` or `lab/net.py:build`. Raises BadInput if there is
    no such file or module; key: the setting that names it.
    """
    module, _, function = name.rpartition(":")
    path = path_of_module(module)
    if (folder / path).is_file():
        return f"{(folder / path).resolve()}:{function}"
    module = current_name(module)  # a stored run may name a class of Hearsay by its former module
    try:
        installed = not module.endswith(_FILES) and find_spec(module) is not None
    except ImportError, ValueError:
        installed = False
    if not installed:
        raise BadInput(f"{key} = {name}: there is no file {folder / path}, and no installed module {module}")
    return f"{module}:{function}"


def path_of_module(module: str) -> str:
    """Return the file that the part of a component's name before the colon stands for."""
    return module if module.endswith(_FILES) else f"{module.replace('.', '/')}.py"


def without_temporary_folders(text: str) -> str:
    """Return TOML in which objects have their short names, which are the same in every call."""
    return re.sub(rf'"[^"]*/([^"/]+){re.escape(SUFFIX)}:', r'"\1:', text)


def name_of(part: Callable[..., object], key: str) -> str:
    """Return the name of a custom component that is given as a function or class, with the path of its file.

    Raises BadInput if it lies in no file, or not at the top of it.
    """
    name, file = part.__qualname__, getattr(sys.modules.get(part.__module__), "__file__", None)
    if not file or not Path(file).is_file():
        raise BadInput(
            f"{key}: {name} is not defined in a file, so devices cannot load it; begin its cell with "
            f'"%%writefile parts.py", and pass "parts:{name}"'
        )
    if not name.isidentifier():
        raise BadInput(f"{key}: {name} is not defined at the top level of {Path(file).name}; define it there")
    is_in_package = "." in part.__module__
    return f"{part.__module__ if is_in_package else Path(file).resolve()}:{name}"


def is_importing() -> bool:
    """Say whether this thread is importing code of a user; others may start runs meanwhile."""
    return _is_importing.get()


def file_of(name: str) -> Path | None:
    """Return the file of a custom component; None if its module is installed."""
    module = name.rpartition(":")[0]
    return Path(module) if module.endswith(_FILES) else None


def code_hash(names: Mapping[str, str]) -> str:
    """Return a hash of the source of all custom components; empty if there are none."""
    if not names:
        return ""
    files = [file_of(name) or _installed_file(name) for name in names.values()]
    files += [one for file in map(file_of, names.values()) if file for one in imported_files(file).values()]
    return blake2b(b"\0".join(map(content_of, files)), digest_size=8).hexdigest()


def content_of(file: Path) -> bytes:
    """Return what tells a file from other versions of it; raises OSError.

    Equal objects may have different pickles, but their files have the same name.
    """
    return file.resolve(strict=True).name.encode() if is_object(file) else file.read_bytes()


def _installed_file(name: str) -> Path:
    """Return the file of an installed module, without importing it: it may need torch."""
    spec = find_spec(name.rpartition(":")[0])
    return Path(spec.origin if spec and spec.has_location and spec.origin else "")


def change_folder(folder: str) -> None:
    """Make a folder the current one, where file names in custom components start; raises BadInput."""
    try:
        os.chdir(folder or ".")
    except OSError as error:
        raise BadInput(
            f"folder = {folder}: {error.strerror} on this host; set another folder, or start the "
            f"device with --parts DIR"
        ) from error


def call(
    key: str, name: str, given: Mapping[str, object], options: Mapping[str, object], *, twin: bool = False
) -> object:
    """Call a component with the given values and the options that its parameters name; return its result.

    key: the setting that names it. twin: as in `load`. Raises BadInput for an option that is missing.
    """
    bound = bind(key, name, given, options, twin=twin)
    with on_coordinator(key, name):
        return bound()


def bind(
    key: str, name: str, given: Mapping[str, object], options: Mapping[str, object], *, twin: bool = False
) -> Callable[[], object]:
    """Return a component with the arguments of a call; raises BadInput for an option that is missing."""
    function = load(key, name, twin=twin)
    if lacking := getattr(function, "__abstractmethods__", None):
        raise BadInput(f"{key} = {short(name)}: lacks the method {min(lacking)}; define it")
    known = {**options, **given}
    wanted = signature(function).parameters.values()
    arguments = known if _takes_all(function) else {p.name: known[p.name] for p in wanted if p.name in known}
    missing = [
        p.name
        for p in wanted
        if p.default is p.empty
        and p.kind not in (p.VAR_POSITIONAL, p.VAR_KEYWORD)
        and p.name not in arguments
    ]
    if missing:
        passed = ", ".join(given) or "nothing else"
        raise BadInput(
            f"{key} = {short(name)}: needs the option {missing[0]}; set "
            f"{key.partition('.')[0]}.{missing[0]}, or give it a default. Hearsay passes {passed}"
        )
    return partial(function, **arguments)


def bind_first(
    key: str, name: str, options: Mapping[str, object], *, takes: str
) -> Callable[[object], object]:
    """Return a component as a function of its first parameter, whose class is `takes`; raises BadInput."""
    first = next(iter(signature(load(key, name)).parameters.values()), None)
    if first is None or first.kind not in (first.POSITIONAL_OR_KEYWORD, first.KEYWORD_ONLY):
        raise BadInput(f"{key} = {short(name)}: must take the {takes} as its first parameter")
    bound: Callable[..., object] = bind(key, name, {first.name: None}, options)
    return lambda value: bound(**{first.name: value})


def check_options(section: str, parts: Mapping[str, str], options: Mapping[str, object]) -> None:
    """Raise BadInput for an option that none of the custom components of a section takes; parts: key -> name.

    Also for a file that was changed after its import, as between two cells of a notebook.
    """
    functions = [load(key, name) for key, name in parts.items()]
    for key, name in parts.items():
        file = file_of(name)
        for one in (file, *imported_files(file).values()) if file else ():
            if custom_files.get(str(one)) not in (None, b"", content_of(one)):
                raise BadInput(
                    f"{key} = {short(name)}: {one.name} was changed after it was loaded; restart Python, or "
                    f"the notebook's kernel"
                )
    if any(map(_takes_all, functions)):
        return
    known = {name for function in functions for name in signature(function).parameters}
    for option in options:
        if option not in known:
            where = " and ".join(map(short, parts.values()))
            lacks = "has" if len(parts) == 1 else "have"
            hint = nearest(option, known) if known else "remove it"
            raise BadInput(f"{section}.{option}: {where} {lacks} no parameter {option!r}; {hint}")


def read_parameters(name: str, folder: Path) -> set[str] | None:
    """Return the parameters of a custom component without importing its file, which may need torch.

    name, folder: as of `find_custom`. None if they cannot be read there, as for an inherited `__init__`.
    """
    if header := _header(name, folder):
        return None if header.parameters is None else set(header.parameters)
    function = name.rpartition(":")[2]
    source = next(parsed_sources(name, folder), ast.Module([], []))
    if _is_plain_method(function, source):
        return set()
    body = source.body
    for one in body:
        if isinstance(one, ast.ClassDef) and one.name == function:
            body, function = one.body, "__init__"
    for one in body:
        if isinstance(one, ast.FunctionDef) and one.name == function and not one.args.kwarg:
            if function == "__init__" and one.decorator_list:  # a decorator may add parameters
                return None
            return {parameter.arg for parameter in (*one.args.args, *one.args.kwonlyargs)}
    return None


def read_keywords(name: str, folder: Path) -> set[str]:
    """Return the keywords that a custom component may read: its parameters, if `read_parameters` finds them.

    Else it takes `**kwargs`, inherits them or is defined elsewhere. Then they are all parameters, fields and
    strings in its file, and in the user's files that this imports.
    """
    if (parameters := read_parameters(name, folder)) is not None:
        return parameters
    if header := _header(name, folder):
        return set(header.keywords)
    found = set[str]()
    for node in (node for source in parsed_sources(name, folder) for node in ast.walk(source)):
        match node:
            case ast.arg(arg=word) | ast.AnnAssign(target=ast.Name(id=word)) | ast.Constant(value=str(word)):
                found.add(word)
    return found


def _is_plain_method(name: str, source: ast.Module) -> bool:
    """Say whether a class derives directly from `hearsay.Method`, and has no constructor."""
    imports = [one for one in source.body if isinstance(one, ast.ImportFrom) and one.module == "hearsay"]
    bases = {alias.asname or alias.name for one in imports for alias in one.names if alias.name == "Method"}
    return any(
        isinstance(one, ast.ClassDef)
        and one.name == name
        and {*map(ast.unparse, one.bases + one.decorator_list)} <= {"hearsay.Method", *bases}
        and not any(getattr(member, "name", "") in ("__init__", "__new__") for member in one.body)
        for one in source.body
    )


def _header(name: str, folder: Path) -> Header | None:
    """Return the header of an object; None for other parts, and if it is damaged, which loading reports."""
    with suppress(BadInput):
        if (file := file_of(name)) and is_object(file):
            return read_header(folder / file)
    return None


def parsed_sources(name: str, folder: Path) -> Iterator[ast.Module]:
    """Yield the parsed file of a component, then the user's files that it imports, as far as they parse."""
    module = name.rpartition(":")[0]
    with suppress(BadInput, ImportError, OSError, SyntaxError, ValueError):
        if (file := folder / path_of_module(module)).is_file() and not is_object(file):
            yield ast.parse(file.read_bytes())
            for other in imported_files(file.resolve()).values():
                yield ast.parse(other.read_bytes())
        elif not module.endswith(_FILES):
            yield ast.parse(unimported_file(module).read_bytes())


def unimported_file(module: str) -> Path:
    """Return the file of an installed module. `find_spec` would import its packages, and perhaps torch."""
    top, _, below = module.partition(".")
    if not below:
        return _installed_file(f"{top}:")
    spec = find_spec(top)
    files = (
        Path(place, path_of_module(one))
        for place in (spec.submodule_search_locations if spec else None) or ()
        for one in (f"{below}.__init__", below)
    )
    return next((file for file in files if file.is_file()), Path())


def load(key: str, name: str, *, twin: bool = False) -> Callable[..., object]:
    """Return the function or class of a component; raises BadInput if its module has none of this name.

    twin: take it from a second import of the module, which stands for that of another process.
    """
    path, _, function = name.rpartition(":")
    with on_coordinator(key, name):
        # A worker holds samples once, and models and tasks are copied for each call.
        is_copied = path.endswith(SUFFIX) and key not in (*ARGUMENTS, "data.partition")
        module = _module_of_device(path) if is_copied else _module(path)
        if twin:
            module = _twin_module(path)
    found: object = getattr(module, function, None)
    if not callable(found):
        functions = [n for n, value in vars(module).items() if callable(value) and not n.startswith("_")]
        raise BadInput(
            f"{key} = {short(name)}: there is no function {function!r}; {nearest(function, functions)}"
        )
    return found


def scope_of(name: str) -> dict[str, object]:
    """Return the variables of the module of a custom component."""
    return vars(_module(name.rpartition(":")[0]))


def short(name: str) -> str:
    """Return a part as users write it: an own one without the folder of its file."""
    module, _, function = name.rpartition(":")
    if not module:
        return name
    return f"{Path(module).stem if module.endswith(_FILES) else module}:{function}"


def explain_custom_error(error: BaseException) -> str:
    """Return the part of an error's traceback that lies in code of a user; empty if none of it does."""
    frames = traceback.extract_tb(error.__traceback__)
    first = next((k for k, frame in enumerate(frames) if frame.filename in custom_files), None)
    if first is not None:
        file, lines = frames[first].filename, traceback.format_list(frames[first:])
    elif isinstance(error, SyntaxError) and error.filename in custom_files:
        file, lines = error.filename or "", []
    else:
        return ""
    if hidden := _hidden_file(error, Path(file)):
        return f"{Path(file).name} cannot import {hidden}: Hearsay has a package of that name; rename it"
    lines += traceback.format_exception_only(error)
    return "".join([f"{TRACEBACK_HEADER} {Path(file).name}:\n", *lines]).rstrip() + _copy_hint(
        error, Path(file)
    )


def _copy_hint(error: BaseException, component: Path) -> str:
    """Return the remedy if a component lacks a file beside its copy, which the current folder has."""
    if not (isinstance(error, FileNotFoundError) and isinstance(error.filename, str | Path)):
        return ""
    missing = Path(error.filename)
    if not missing.is_relative_to(component.parent):
        return ""
    name = missing.relative_to(component.parent)
    if not name.exists():
        return ""
    return (
        f"; {component.name} runs from a copy, so open {str(name)!r} without __file__: paths start in the "
        "folder of the experiment"
    )


def _hidden_file(error: BaseException, importer: Path) -> Path | None:
    """Return the user's module that an error is about, if a package of Hearsay was found in its place."""
    if isinstance(error, ImportError):
        module = error.name or ""
    elif isinstance(error, AttributeError) and isinstance(error.obj, ModuleType):
        module = error.obj.__name__
    else:
        return None
    package = module.partition(".")[0]
    if package not in ("node", "protocol", "coordinator") or importer.parent == PACKAGES:
        return None
    candidates = (importer.with_name(f"{package}.py"), importer.with_name(package))
    return next((file for file in candidates if file.exists()), None)


def locate_error(error: BaseException) -> str:
    """Return the message of an error in one line, with the line in code of a user that it comes from."""
    frames = [one for one in traceback.extract_tb(error.__traceback__) if one.filename in custom_files]
    where = f"{Path(frames[-1].filename).name}, line {frames[-1].lineno}: " if frames else ""
    hint = _copy_hint(error, Path(frames[-1].filename)) if frames else ""
    return f"{where}{type(error).__name__}: {error}".partition("\n")[0] + hint


def origin_of(error: BaseException) -> str:
    """Return an exception's type, file and line, without its message; frames of user code are preferred."""
    frames = traceback.extract_tb(error.__traceback__)
    script = getattr(sys.modules["__main__"], "__file__", None)
    known = [one for one in frames if one.filename in (*custom_files, script)] or frames
    where = f" in {Path(known[-1].filename).name}, line {known[-1].lineno}" if known else ""
    return type(error).__name__ + where


@contextmanager
def called_by_coordinator(folder: str) -> Iterator[None]:
    """Let the coordinator call custom components in a folder, without torch; errors in them become BadInput.

    The current folder belongs to the whole process, while a sweep has a thread for each run. So it is changed
    only during a call, by one thread at a time. Other threads use absolute paths.
    """
    token = _coordinator_folder.set(folder)
    try:
        yield
    finally:
        _coordinator_folder.reset(token)


@contextmanager
def on_coordinator(key: str, name: str) -> Iterator[None]:
    """Prepare the coordinator for code of a user, as `called_by_coordinator` says; do nothing on devices."""
    folder = _coordinator_folder.get()
    if folder is None:
        yield
        return
    with _calling:
        before = open_current_folder()
        sys.meta_path.insert(0, _NoTorch)
        try:
            change_folder(folder)
            yield
        except Exception as error:  # of the user's code, and explained; any other is raised again
            if isinstance(error, ImportError) and error.name == "torch":
                raise BadInput(
                    f"{key} = {short(name)}: its file imports torch, which the coordinator does not load; "
                    "move the function to a separate file, without torch and classes such as hearsay.Method"
                ) from error
            if not isinstance(error, HearsayError) and (own := explain_custom_error(error)):
                raise BadInput(own) from error
            raise
        finally:
            sys.meta_path.remove(_NoTorch)
            os.fchdir(before)
            os.close(before)


class _NoTorch:
    """Import hook that refuses torch to custom components of the coordinator."""

    @staticmethod
    def find_spec(name: str, _path: object = None, _target: object = None) -> None:
        """Raise ImportError for torch; leave other modules, and other threads, to the next hook."""
        if name == "torch" and _coordinator_folder.get() is not None:
            raise ModuleNotFoundError("the coordinator does not load torch", name=name)


@contextmanager
def _importing() -> Iterator[None]:
    token = _is_importing.set(True)
    try:
        yield
    finally:
        _is_importing.reset(token)


@cache
@_importing()
def _module(name: str) -> ModuleType:
    """Import a file or an installed module, once."""
    if name.endswith(SUFFIX):
        module = ModuleType(name)
        setattr(module, *load_object(Path(name).absolute()))
        return module
    if not name.endswith(".py"):
        module = import_module(name)
        custom_files.setdefault(str(module.__file__), b"")
        return module
    return import_file(Path(name).absolute())


@cache
@_importing()
def _twin_module(name: str) -> ModuleType:
    spec = _module(name).__spec__
    if spec is None or spec.loader is None:
        return _module.__wrapped__(name)
    twin = module_from_spec(spec)
    spec.loader.exec_module(twin)
    return twin


_module_of_device = device_cache(_module.__wrapped__)


def _takes_all(function: Callable[..., object]) -> bool:
    return any(p.kind is p.VAR_KEYWORD for p in signature(function).parameters.values())
