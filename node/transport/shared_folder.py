"""A folder in memory for the buffers of containers, which cannot open each other's memory files.

The sender of a buffer holds a lock on its file. A file without a lock is that of a killed device, and any
other device removes it.
"""

import errno
import os
import re
import stat
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from protocol.errors import BadInput
from protocol.host.storage.files import lock
from protocol.host.system import create_locked_file

VARIABLE = "HEARSAY_SHARED_MEMORY"
"""Environment variable with the name of the folder."""
_NAME = re.compile(r"hearsay-[0-9a-f]{32}")


class BufferFolder:
    """The folder as one device uses it; files are named by the tokens of their buffers."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._own: set[bytes] = set()

    @classmethod
    def named_in(cls, environment: Mapping[str, str]) -> "BufferFolder | None":
        """Return the folder that the variable names, if it is set; raises BadInput."""
        if not (name := environment.get(VARIABLE)):
            return None
        if not (os.access(name, os.R_OK | os.W_OK | os.X_OK) and Path(name).is_dir()):
            raise BadInput(
                f"{VARIABLE} = {name}: is not a folder that this user can write to; use one in a tmpfs"
            )
        return cls(Path(name).absolute())

    def create(self, token: bytes, num_bytes: int) -> int:
        """Return the descriptor of a new file; raises OSError, for example if the folder is full."""
        descriptor = create_locked_file(self._file(token), num_bytes)
        self._own.add(token)
        return descriptor

    def open(self, token: bytes) -> int:
        """Return a descriptor for the file of another device of this user; raises OSError."""
        return _open(self._file(token))

    def remove(self, token: bytes) -> None:
        """Remove a file of this device; receivers that have opened it can still read it."""
        self._own.discard(token)
        with suppress(OSError):  # it is gone already, or the next device removes it
            self._file(token).unlink()

    def remove_abandoned(self) -> None:
        """Remove the files of devices that were killed."""
        for file in self._path.glob("hearsay-*"):
            if _NAME.fullmatch(file.name):
                with suppress(OSError), os.fdopen(_open(file), "rb") as opened:  # in use, or another user's
                    lock(opened.fileno(), wait=False)
                    file.unlink()

    def leave(self) -> None:
        """Remove the files of this device, and those of killed ones."""
        for token in self._own.copy():
            self.remove(token)
        self.remove_abandoned()

    def _file(self, token: bytes) -> Path:
        return self._path / f"hearsay-{token.hex()}"


def _open(file: Path) -> int:
    """Open a plain file of this user; anything else may have been put there by a stranger."""
    descriptor = os.open(file, os.O_RDWR | os.O_NOFOLLOW | os.O_NONBLOCK)
    found = os.fstat(descriptor)
    if stat.S_ISREG(found.st_mode) and found.st_uid == os.geteuid():
        return descriptor
    os.close(descriptor)
    raise OSError(errno.EACCES, os.strerror(errno.EACCES), str(file))
