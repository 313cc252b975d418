"""Decides whether devices can import a function or module, or need a copy of it."""

import ast
import dis
import inspect
import sys
import sysconfig
import types
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from pkgutil import resolve_name
from types import CodeType, FunctionType, ModuleType
from typing import Any

from protocol.components.public_classes import FIRST_MODULES

_OURS = ("hearsay", "protocol", "node", "coordinator")
_GLOBAL_LOADS = ("LOAD_GLOBAL", "LOAD_FROM_DICT_OR_GLOBALS")
"""Bytecode instructions that read a global variable; annotations within a class use the second."""


def is_users(module: ModuleType | None) -> bool:
    """Say whether a module is source code that no package manager has installed, so that it may be edited."""
    if module is None or vars(module).get("__name__", "").partition(".")[0] in _OURS:
        return False
    return is_users_file(vars(module).get("__file__"))


@cache
def is_users_file(file: object) -> bool:
    """Say whether a file has source code outside the standard library and the folders of distributions."""
    if not isinstance(file, str) or not file.endswith(".py") or not Path(file).is_absolute():
        return False
    parents = Path(file).parents
    if Path(sysconfig.get_path("stdlib")) in parents:
        return False
    return not any(_has_distributions(folder) for folder in parents if str(folder) in sys.path)


@cache
def _has_distributions(folder: Path) -> bool:
    return folder.name in ("site-packages", "dist-packages") or any(folder.glob("*.dist-info"))


def is_public(one: object) -> bool:
    """Say whether an object is a class that is stored as `hearsay.NAME`."""
    if not isinstance(one, type) or one.__name__ not in FIRST_MODULES:
        return False
    return one.__module__.partition(".")[0] in _OURS and resolve_name(f"hearsay:{one.__name__}") is one


def is_installed(code: object) -> bool:
    """Say whether a function or class has a name in an installed module, which can stand for it."""
    module = sys.modules.get(code.__module__)
    is_named = module is not None and "<" not in getattr(code, "__qualname__", "")
    return is_named and code.__module__ != "__main__" and not is_users(module)


def is_importable(part: object) -> bool:
    """Say whether devices can import this function or class; its values may have changed since."""
    module = sys.modules.get(getattr(part, "__module__", None) or "")
    name, file = getattr(part, "__qualname__", None), getattr(module, "__file__", None)
    if not isinstance(name, str) or not file or not Path(file).is_file():
        return False
    if getattr(module, name, None) is not part:
        return False
    return part.__module__ != "__main__" or _is_importable_from_script(name, Path(file))


def _is_importable_from_script(name: str, file: Path) -> bool:
    """Say whether importing the running script starts no run, and defines a name with all that it reads."""
    try:
        body = ast.parse(file.read_bytes()).body
    except OSError, SyntaxError, ValueError:
        return False
    guards = [one for one in body if isinstance(one, ast.If) and "__name__" in ast.unparse(one.test)]
    line = _line_of_script()
    if not any(line is None or one.lineno <= line <= (one.end_lineno or 0) for one in guards):
        return False
    assigned = {found for one in guards for found in _operands(_compiled(one), "STORE_NAME", "STORE_GLOBAL")}
    assigned |= {found for one in body for found in _operands(_compiled(one), "STORE_GLOBAL")}
    reads: dict[str, set[str]] = {}
    for one in body:
        if isinstance(one, ast.FunctionDef | ast.ClassDef):
            reads[one.name] = set(_operands(_compiled(one), *_GLOBAL_LOADS, "LOAD_NAME"))
    needed = {name}
    while more := {found for one in needed for found in reads.get(one, ())} - needed:
        needed |= more
    return not needed & assigned


def _line_of_script() -> int | None:
    """Return the line at the top level of the script that is running; None in another thread."""
    frame, scope = inspect.currentframe(), vars(sys.modules["__main__"])
    while frame and not (frame.f_globals is scope and frame.f_code.co_name == "<module>"):
        frame = frame.f_back
    return frame.f_lineno if frame else None


def _compiled(statement: ast.stmt) -> CodeType:
    return compile(ast.Module([statement], []), "<script>", "exec")


def _operands(code: CodeType, *operations: str) -> Iterator[str]:
    """Yield the names that some operations use; those of class bodies count for loads only."""
    for one in nested_code(code):
        wanted = operations if one is code else set(operations) - {"STORE_NAME"}
        yield from (step.argval for step in dis.get_instructions(one) if step.opname in wanted)


def nested_code(code: CodeType) -> Iterator[CodeType]:
    """Yield code, and that of all functions and classes that it defines."""
    yield code
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from nested_code(constant)


def globals_read(function: FunctionType) -> dict[str, object]:
    """Return the global variables that a function reads."""
    names, scope = _operands(function.__code__, *_GLOBAL_LOADS), function.__globals__
    return {name: resolved(scope[name]) for name in names if name in scope}


def variables_of(owner: ModuleType | type) -> dict[str, object]:
    """Return the variables of a module or class, without those of Python itself."""
    return {name: resolved(value) for name, value in vars(owner).copy().items() if not name.startswith("__")}


def resolved(value: Any) -> object:  # noqa: ANN401
    """Return the value of a variable, which `lazy import` of Python 3.15 gives it only on first use."""
    return value.resolve() if type(value) is getattr(types, "LazyImportType", None) else value


def is_annotator(one: object) -> bool:
    """Say whether Python has generated a function to evaluate annotations."""
    return isinstance(one, FunctionType) and one.__name__ == "__annotate__"


def modules_imported(code: CodeType) -> list[str]:
    """Return the modules that import statements inside a function name."""
    return list(dict.fromkeys(_operands(code, "IMPORT_NAME")))
