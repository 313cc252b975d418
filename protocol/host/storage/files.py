"""Files that several processes read, write or lock at the same time."""

import errno
import fcntl
import os
import secrets
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from itertools import count
from pathlib import Path
from stat import S_ISREG

from protocol.errors import BadInput
from protocol.host.storage.run_files import REPLACED

NO_LOCKS = (errno.ENOLCK, errno.ENOSYS, errno.EOPNOTSUPP)
"""Errors of a file system without locks, such as Lustre unless it is mounted with `flock`."""
MIN_SECRET_BYTES = 32
"""Minimum length of a secret: 128 random bits as hexadecimal digits."""
MAX_SMALL_BYTES = 64 * 2**20
"""The limit for files of settings and short records, which are read whole."""


@contextmanager
def atomic_file(file: Path, *, flushed: bool = False) -> Iterator[Path]:
    """Yield a temporary file that replaces `file` at the end, so that readers never see a partial file.

    Its mode follows the umask, even if a library writes files that only their owner can read. flushed:
    whether it must be on the disk afterwards, even if the power fails. Raises OSError.
    """
    draft = temporary_path(file)
    draft.touch(exist_ok=False)
    mode = draft.stat().st_mode
    try:
        yield draft
        if draft.stat().st_mode != mode:
            draft.chmod(mode)
        if flushed:
            flush(draft)
        draft.replace(file)
        if flushed:
            flush(file.parent)
    finally:
        draft.unlink(missing_ok=True)


def set_aside(path: Path, home: Path) -> Path:
    """Move a file or folder to the backup `home/.replaced/N/`, with the first free N; return the new path."""
    places = (home / REPLACED / str(number) / path.name for number in count(1))
    place = next(one for one in places if not one.exists(follow_symlinks=False))
    place.parent.mkdir(parents=True, exist_ok=True)
    return path.rename(place)


def is_file(path: Path) -> bool:
    """Return whether a file exists. Unlike `Path.is_file`, this raises OSError if permission is denied."""
    try:
        return S_ISREG(path.stat().st_mode)
    except FileNotFoundError, NotADirectoryError:
        return False


def list_folder(folder: Path) -> list[Path]:
    """Return the sorted paths in a folder, or none if it is no folder; raises BadInput if it is unreadable.

    `Path.glob` would take such a folder for an empty one. The `lost+found` of a file system is left out.
    """
    try:
        return sorted(path for path in folder.iterdir() if path.name != "lost+found")
    except FileNotFoundError, NotADirectoryError:
        return []
    except OSError as error:
        raise BadInput(
            f"{folder}: cannot be read ({error.strerror}); grant access, or move it away"
        ) from error


def visible_folders(folder: Path) -> list[Path]:
    """Return the subfolders that are neither hidden nor empty; raises BadInput if one is unreadable."""
    return [one for one in list_folder(folder) if not one.name.startswith(".") and list_folder(one)]


def require_small(file: Path, remedy: str, max_bytes: float = MAX_SMALL_BYTES) -> None:
    """Raise BadInput if a file is too large to be read whole. Its reader reports any other problem."""
    try:
        num_bytes = file.stat().st_size
    except OSError, ValueError:
        return
    if num_bytes > max_bytes:
        raise BadInput(f"{file}: has {num_bytes:,} bytes, but the limit is {max_bytes:,}; {remedy}")


def read_stored[T](
    file: Path, parse: Callable[[bytes], T], remedy: str, *, max_bytes: float = MAX_SMALL_BYTES
) -> T | None:
    """Return what a small file contains; None without the file. Raises BadInput, with a remedy for damage."""
    require_small(file, remedy, max_bytes)
    try:
        return parse(file.read_bytes())
    except FileNotFoundError, NotADirectoryError:
        return None
    except OSError as error:
        raise BadInput(f"{file}: cannot be read ({error.strerror})") from error
    except (ValueError, KeyError, TypeError, OverflowError) as error:
        raise BadInput(f"{file}: is damaged; {remedy}") from error


def flush(path: Path) -> None:
    """Write a file, or the names in a folder, from the operating system's memory to the disk."""
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def temporary_path(file: Path) -> Path:
    """Return a new path for a temporary file in the same folder; another path each time."""
    return file.with_name(f".{file.name}.{secrets.token_hex(4)}")


@contextmanager
def holding_lock(path: Path, *, wait: bool = True, shared: bool = False) -> Iterator[int]:
    """Yield the descriptor of a locked file or folder; the lock ends with its process. Raises OSError."""
    descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        lock(descriptor, wait=wait, shared=shared)
        yield descriptor
    finally:
        os.close(descriptor)


shared_lock = partial(holding_lock, shared=True)
"""Locks a file, together with others, as in use."""


def lock(descriptor: int, *, wait: bool, shared: bool = False) -> None:
    """Lock an open file or folder until it is closed, if its file system has locks.

    shared: whether others may share the lock. Raises BlockingIOError if another process holds the lock and
    wait is false.
    """
    kind = fcntl.LOCK_SH if shared else fcntl.LOCK_EX
    try:
        fcntl.flock(descriptor, kind if wait else kind | fcntl.LOCK_NB)
    except OSError as error:
        if error.errno not in NO_LOCKS:
            raise


def stored_secret(file: Path) -> bytes:
    """Return the secret in a file that only this user can read; the first caller creates it."""
    file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    with os.fdopen(os.open(file, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600), "r+b") as opened:
        lock(opened.fileno(), wait=True)
        if len(secret := opened.read()) < MIN_SECRET_BYTES:
            opened.seek(0)
            opened.write(secret := secrets.token_hex(MIN_SECRET_BYTES).encode())
            opened.flush()
            os.fsync(opened.fileno())
    return secret
