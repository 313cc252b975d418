"""Imports a file of a user with the files beside it that it imports, and finds these for copies.

Each folder is a package of its own. `sys.path` would not do: one process may load two runs, each with its own
version of `blocks.py`. Installed modules come first, so no file of a user hides one.
"""

import ast
import builtins
import sys
from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from hashlib import blake2b
from importlib import import_module
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from importlib.util import module_from_spec, spec_from_file_location
from pathlib import Path
from types import ModuleType

from protocol.components.moved_modules import has_moved, import_moved
from protocol.host.bundled import IS_CHECKOUT, PACKAGES
from protocol.host.custom_files import custom_files
from protocol.host.inheritance import restore_in_children

PREFIX = "hearsay_own_"
"""Prefix of the packages of folders in `sys.modules`."""

_named: dict[str, Path] = {}
"""Module -> file, for files that experiments name; their names need not be those of modules."""
_folders: set[Path] = set()
"""The folders that have a package."""


def import_file(file: Path) -> ModuleType:
    """Import a file, once."""
    name = f"{_package(file.parent)}.{file.stem.replace('.', ' ')}"
    _named[name] = file
    _pass_on_packages()
    return import_module(name)


def imported_files(file: Path) -> dict[str, Path]:
    """Return the user's files that a file imports, also through others, by their paths beside its copy."""
    found: dict[str, Path] = {}
    waiting = [(file.parent, file)] if file.suffix == ".py" else []
    while waiting:
        for root, module in _imports(*waiting.pop()):
            for place in (root.joinpath(*module[: k + 1]) for k in range(len(module))):
                for source in filter(Path.is_file, (place / "__init__.py", place.with_suffix(".py"))):
                    if (name := source.relative_to(root).as_posix()) not in found:
                        found[name] = source
                        waiting.append((root, source))
    return found


def _imports(root: Path, file: Path) -> Iterator[tuple[Path, Sequence[str]]]:
    """Yield folder and dotted name of all that the import statements of a file may take from the user."""
    here = file.relative_to(root).parts
    for level, module in _imported_names(file):
        if level:
            yield root, [*here[:-level], *module]
        elif folder := _folder_of(module, root):
            yield folder, module


def _imported_names(file: Path) -> Iterator[tuple[int, Sequence[str]]]:
    """Yield the number of leading dots and the dotted name of all that a file imports."""
    try:
        tree = ast.parse(file.read_bytes())
    except OSError, SyntaxError, ValueError:  # importing it says what is wrong
        return
    for node in ast.walk(tree):
        if isinstance(node, ast.Import | ast.ImportFrom):
            start, level = getattr(node, "module", None) or "", getattr(node, "level", 0)
            for alias in node.names:
                yield level, f"{start}.{alias.name}".lstrip(".").split(".")


def _folder_of(module: Sequence[str], folder: Path) -> Path | None:
    """Return where the user has a module or package: in a folder, or beside a package that this lies in."""
    name = module[0]
    above = [one for one in (folder, *folder.parents) if one.name == name or (one / "__init__.py").is_file()]
    for root in (folder, *(one.parent for one in above)):
        if (root / f"{name}.py").is_file() or (root / name).is_dir():
            return None if _is_installed(module, root) else root
    return None


def _is_installed(module: Sequence[str], root: Path) -> bool:
    """Say whether a dotted name refers to an installed module, and not to the user's in the folder `root`.

    The folder of a script or notebook does not count, because devices do not have it on their path.
    """
    name = module[0]
    if name in ("hearsay", "protocol", "node", "coordinator"):
        return True
    script = getattr(sys.modules["__main__"], "__file__", None)
    path = [one for one in sys.path if one and not (script and Path(one) == Path(script).parent)]
    if IS_CHECKOUT and root != PACKAGES:  # an editable install also exposes `tests`, `benchmarks` and others
        path = [one for one in path if Path(one) != PACKAGES]
    specs = (finder.find_spec(name, path if finder is PathFinder else None) for finder in sys.meta_path)
    spec = next(filter(None, specs), None)
    if spec is None or spec.origin is not None or spec.submodule_search_locations is None:
        return spec is not None
    # Any folder on the path is a namespace package. As in Python, it does not hide the user's modules.
    inner = [place for one in module[1:2] for place in (f"{name}/{one}.py", f"{name}/{one}")]
    return not any((root / place).exists() for place in (f"{name}.py", f"{name}/__init__.py", *inner))


def _package(folder: Path) -> str:
    """Return the name of the package of a folder."""
    spec = ModuleSpec(PREFIX + blake2b(bytes(folder), digest_size=8).hexdigest(), None)
    spec.submodule_search_locations = [str(folder)]
    sys.modules.setdefault(spec.name, module_from_spec(spec))
    if _Finder not in sys.meta_path:
        sys.meta_path.insert(0, _Finder)
    _folders.add(folder)
    _pass_on_packages()
    return spec.name


def _pass_on_packages() -> None:
    # Copies, since another thread may import a file while they are pickled.
    restore_in_children(_inherit_packages, ({*_folders}, {**_named}))


def _inherit_packages(known: tuple[set[Path], dict[str, Path]]) -> None:
    """Let a child process unpickle the classes of the user's files that its parent has imported."""
    folders, named = known
    _named.update(named)
    for folder in folders:
        _package(folder)


def _import(
    folders: Mapping[str, Path],
    name: str,
    scope: Mapping[str, object] | None = None,
    inner_scope: Mapping[str, object] | None = None,
    fromlist: Sequence[str] = (),
    level: int = 0,
) -> ModuleType:
    """Carry out an import statement in a user's file; folders: where the user's modules lie."""
    if not level and any(has_moved(f"{name}.{one}") for one in fromlist or ()):
        return import_moved(name, fromlist)
    module = [*name.split("."), *(fromlist or ())]
    top = module[0]
    # Checked again, because the file may have extended `sys.path`.
    if not level and top in folders and not _is_installed(module, folders[top]):
        scope, level = {"__package__": _package(folders[top])}, 1
    return __import__(name, scope, inner_scope, fromlist, level)


class _Loader(SourceFileLoader):
    def exec_module(self, module: ModuleType) -> None:
        file, root = Path(self.path), Path(sys.modules[self.name.partition(".")[0]].__path__[0])
        custom_files[self.path] = file.read_bytes()
        folders = {name[0]: folder for folder, name in _imports(root, file)}
        if folders or any(has_moved(".".join(name)) for _, name in _imported_names(file)):
            vars(module)["__builtins__"] = vars(builtins) | {"__import__": partial(_import, folders)}
        super().exec_module(module)


class _Finder:
    @staticmethod
    def find_spec(name: str, path: Sequence[str] | None = None, _target: object = None) -> ModuleSpec | None:
        if not name.startswith(PREFIX):
            return None
        spec = (
            spec_from_file_location(name, _named[name])
            if name in _named
            else PathFinder.find_spec(name, path)
        )
        if spec and isinstance(spec.loader, SourceFileLoader):
            spec.loader = _Loader(name, spec.loader.path)
        return spec
