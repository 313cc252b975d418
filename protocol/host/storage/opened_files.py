"""Records which files of a project the user's code opens, so that a study notices when they change.

The record comes from Python's audit events, so it lacks the files that C libraries open themselves.
"""

import os
import sys
import sysconfig
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from functools import cache
from importlib.util import source_from_cache
from pathlib import Path
from typing import Any, TypeAlias

from protocol.host.bundled import PACKAGES
from protocol.host.storage.run_files import PARTIAL, WORK
from protocol.host.system import KERNEL_FOLDERS

JOURNAL = ".opened"
"""The file, in the folder of a study's unfinished run, that lists the files which its devices have opened."""
WRITTEN = -1
Opening: TypeAlias = tuple[str, int]
"""The absolute path of a file, and its modification time in nanoseconds when it was read, or WRITTEN."""
_INSTALLED = (
    *(sysconfig.get_path(name) for name in ("stdlib", "purelib", "platlib")),
    *(str(PACKAGES / name) for name in ("hearsay", "node", "coordinator", "protocol")),
)


class FileWatch:
    """An audit hook that reports the first read and the first write of each file below a project's folder."""

    def __init__(self, project: Path, run_dir: Path, report: Callable[[Opening], None]) -> None:
        self._mirror = str(run_dir.absolute() / WORK)
        """A script runs below this folder, in which the user's files have their full paths."""
        self._inside = prefixes(str(project).removeprefix(self._mirror))
        self._ignored = prefixes(run_dir, *KERNEL_FOLDERS, *_INSTALLED)
        self._report = report
        self._seen: set[tuple[str, bool]] = set()

    def __call__(self, event: str, arguments: tuple[Any, ...]) -> None:
        """Handle an audit event."""
        if event == "open" and not isinstance(arguments[0], int):
            self._note(arguments[0], writes=bool(arguments[2] & (os.O_WRONLY | os.O_RDWR)))
        elif event == "os.rename":
            self._note(arguments[1], writes=True)

    def _note(self, name: str | bytes, *, writes: bool) -> None:
        # An error here would be raised in the user's call, which has to report a bad name itself.
        with suppress(OSError, ValueError):
            path = os.path.abspath(os.fsdecode(name))  # noqa: PTH100  # `resolve` would follow links
            if path.endswith(".pyc") and not writes:
                path = source_from_cache(path)
            path = path.removeprefix(self._mirror)
            is_watched = path.startswith(self._inside) and not path.startswith(self._ignored)
            if is_watched and (path, writes) not in self._seen:
                opening = path, WRITTEN if writes else Path(path).stat().st_mtime_ns
                self._seen.add((path, writes))
                self._report(opening)


def prefixes(*folders: str | Path) -> tuple[str, ...]:
    """Return how the paths below some folders begin, with and without the links in the folders' names."""
    paths = (Path(folder) for folder in folders)
    return tuple(f"{one}/".replace("//", "/") for path in paths for one in (path.absolute(), path.resolve()))


@cache  # the devices of a worker share one hook
def watch_device(project: Path, run_dir: Path) -> None:
    """From now on, append what this process opens to the journal of its run, if that is a study's point."""
    if run_dir.suffix != f".{PARTIAL}":
        return

    def append(opening: Opening) -> None:
        # At once, since the process may be killed, and the workers of a DataLoader end without notice.
        path, modified_ns = opening
        with (run_dir / JOURNAL).open("ab") as journal:
            journal.write(os.fsencode(f"{modified_ns} {path}\0"))

    sys.addaudithook(FileWatch(project, run_dir, append))


def take_journal(run_dir: Path) -> list[Opening]:
    """Return what the devices of a run have opened, and delete their journal; raises OSError."""
    journal = run_dir / JOURNAL
    if not journal.exists():
        return []
    entries = (entry.partition(" ") for entry in os.fsdecode(journal.read_bytes()).split("\0")[:-1])
    journal.unlink()
    return [(path, int(modified_ns)) for modified_ns, _, path in entries]


_watch_of_thread: ContextVar[FileWatch | None] = ContextVar("watch_of_thread", default=None)


@contextmanager
def watching_thread(watch: FileWatch) -> Iterator[None]:
    """Watch what this thread opens. A point's coordinator has one, which calls graphs and channels."""
    _add_hook_of_threads()
    token = _watch_of_thread.set(watch)
    try:
        yield
    finally:
        _watch_of_thread.reset(token)


@cache  # audit hooks cannot be removed
def _add_hook_of_threads() -> None:
    def hook(event: str, arguments: tuple[Any, ...]) -> None:
        if watch := _watch_of_thread.get():
            watch(event, arguments)

    sys.addaudithook(hook)
