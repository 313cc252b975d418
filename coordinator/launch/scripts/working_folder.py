"""A working folder of its own for a baseline, a point of a sweep or a benchmark: runs share no saved files.

It mirrors the user's folder. Files that a script may replace are copied, since it would write through a link.
"""
# See docs/decisions/scripts.md#resumed-scripts

import os
import re
import shutil
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from contextvars import Context
from math import inf
from pathlib import Path

from coordinator.launch.scripts.user_script import UserScript
from protocol.errors import RunError
from protocol.stored.version import FORMAT_FILE

MAX_ENTRIES = 5000
"""The files and folders that are mirrored one by one. Any further folder, such as a data set, is one link."""
MAX_COPIED_BYTES = 2**30
"""The newest files are copied up to this total, and all others are links."""
_NO_OUTPUTS = {FORMAT_FILE, "pyvenv.cfg", "conda-meta", "HEAD"}
"""Entries that mark a folder as a run, a Python environment or a Git repository."""


@contextmanager
def in_own_folder(script: UserScript, root: Path, hidden_from_s: float = inf) -> Iterator[UserScript]:
    """Yield the command as it runs in a mirror of its folder; raises RunError.

    Args:
        script: The user's command.
        root: The folder below which the mirror has the full path of the original, so that `../data` works.
            Afterwards it keeps only what the script has written, which a resume finds again.
        hidden_from_s: Files that were modified at this time or later are left out, except code.
    """
    folder = _below(root, script.folder)
    inside = re.compile(rf"(^|=)(?={re.escape(str(script.folder))}(/|$))")
    arguments = (inside.sub(lambda found: f"{found[1]}{root}", word) for word in script.words[1:])
    try:
        _remove_mirror(root)  # of a coordinator that was killed
        # In this context, a sweep would record each copied file as one that its point has opened.
        Context().run(_mirror, script, root, hidden_from_s)
    except OSError as error:
        _remove_mirror(root)
        raise RunError(
            f"{folder}: the script's working folder cannot be created ({error.strerror})"
        ) from error
    try:
        yield UserScript((script.words[0], *arguments), folder)
    finally:
        _remove_mirror(root)


def _mirror(script: UserScript, root: Path, hidden_from_s: float) -> None:
    _below(root, script.folder).mkdir(parents=True, exist_ok=True)
    folders, files, linked = _list(script.folder)
    for folder in folders:
        _below(root, folder).mkdir(exist_ok=True)
    sources = {file for _, file in script.sources()}
    room = MAX_COPIED_BYTES
    for file, status in sorted(files.items(), key=lambda item: item[1].st_mtime, reverse=True):
        is_hidden = status.st_mtime >= hidden_from_s and file.suffix != ".py" and file not in sources
        if is_hidden or os.path.lexists(_below(root, file)):
            continue
        if status.st_size <= room and os.access(file, os.R_OK):
            room -= status.st_size
            with suppress(FileNotFoundError):  # another program has just removed it
                shutil.copy2(file, _below(root, file))
        else:
            linked.append(file)
    for path in linked + [one for parent in script.folder.parents for one in _entries(parent)]:
        with suppress(FileExistsError):
            _below(root, path).symlink_to(path)


def _list(top: Path) -> tuple[list[Path], dict[Path, os.stat_result], list[Path]]:
    """Return the folders and the files that are mirrored, from the top down, and the entries to link."""
    folders: list[Path] = []
    files: dict[Path, os.stat_result] = {}
    linked: list[Path] = []
    waiting = deque(_entries(top))
    num_entries = len(waiting)
    while waiting:
        path = waiting.popleft()
        with suppress(OSError):  # it has just been removed, or cannot be searched
            if path.is_file():
                files[path] = path.stat()
                continue
            inner = _entries(path)
            is_cycle = path.parent.resolve().is_relative_to(os.path.realpath(path))
            has_outputs = path.is_dir() and _NO_OUTPUTS.isdisjoint(one.name for one in inner)
            if has_outputs and not is_cycle and num_entries + len(inner) <= MAX_ENTRIES:
                folders.append(path)
                waiting += inner
                num_entries += len(inner)
            else:
                linked.append(path)
    return folders, files, linked


def _remove_mirror(root: Path) -> None:
    """Remove the links, the unchanged copies, and the folders that are then empty."""
    for folder, inner, names in os.walk(root, topdown=False):
        for path in (Path(folder, name) for name in inner + names):
            with suppress(OSError):
                if _is_mirrored(path, Path("/", path.relative_to(root))):
                    path.unlink()
        with suppress(OSError):
            Path(folder).rmdir()


def _is_mirrored(path: Path, original: Path) -> bool:
    if path.is_symlink():
        return path.readlink() == original
    if path.suffix == ".pyc":
        return True
    copy, source = path.stat(), original.stat()
    return (copy.st_size, copy.st_mtime_ns) == (source.st_size, source.st_mtime_ns)


def _entries(folder: Path) -> list[Path]:
    try:
        return sorted(folder.iterdir())
    except OSError:  # it is no folder, or may not be listed
        return []


def _below(root: Path, path: Path) -> Path:
    return root / path.relative_to("/")
