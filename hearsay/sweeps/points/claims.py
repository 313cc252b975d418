"""Claims: files by which processes on any hosts keep each other from running the same point.

They need no locks and no common clock. The owner touches its claims regularly, and another process takes one
over after it has seen no change for a minute, or at once if it can see that the owner has ended.
"""
# See docs/decisions/studies.md#sweeps-on-many-hosts

import errno
import os
import secrets
import socket
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from threading import Event
from time import monotonic

from pydantic import BaseModel, ValidationError

from protocol.host.system import is_running, process_namespace
from protocol.host.threads import start_thread

CLAIMS = ".claims"
TOUCH_WALL_S = 5.0
EXPIRY_WALL_S = 60.0
_RACES = (errno.EEXIST, errno.ENOENT, errno.ESTALE)
"""Errors which show that another process has just created or removed a claim."""


class _Owner(BaseModel):
    """The content of a claim."""

    host: str
    namespace: str
    pid: int
    token: str


class Claims:
    """The claims of this process on the points of one study."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._owner = _Owner(
            host=socket.gethostname(),
            namespace=process_namespace(),
            pid=os.getpid(),
            token=secrets.token_hex(8),
        )
        self._content = self._owner.model_dump_json().encode()
        self._held: set[str] = set()
        self.of_others: set[str] = set()
        """The points on which a claim of another process has been seen."""
        self._seen: dict[str, tuple[object, float]] = {}
        """The last state of each claim of another process, and since when it has been seen."""

    @classmethod
    @contextmanager
    def open(cls, study: Path) -> "Iterator[Claims]":
        """Keep claims in the folder of a study alive; all are released at the end."""
        claims = cls(study / CLAIMS)
        has_ended = Event()
        start_thread("claims", claims._keep_alive, has_ended)
        try:
            yield claims
        finally:
            has_ended.set()
            for name in list(claims._held):
                claims.release(name)
            with suppress(OSError):  # other processes have claims
                claims._folder.rmdir()

    def take(self, name: str) -> bool:
        """Claim a point unless a living process has it; raises OSError."""
        file = self._folder / name
        is_created = False
        try:
            with suppress(FileNotFoundError):
                if not self._is_abandoned(file):
                    return False
                file.unlink()
            self._folder.mkdir(parents=True, exist_ok=True)
            with file.open("xb", buffering=0) as claim:
                is_created = True
                claim.write(self._content)
        except OSError as error:
            if is_created:  # the disk is full, and others would wait for the empty claim
                file.unlink(missing_ok=True)
            if error.errno not in _RACES:
                raise
            return False
        self._held.add(name)
        return True

    def release(self, name: str) -> bool:
        """Give up a claim; return False if another process has taken it over meanwhile."""
        self._held.discard(name)
        file = self._folder / name
        try:
            if file.read_bytes() != self._content:
                return False
            file.unlink()
        except FileNotFoundError:
            return False
        except OSError:
            pass  # it expires
        return True

    def _is_abandoned(self, file: Path) -> bool:
        with file.open("rb") as claim:  # NFS refreshes the cached attributes of a file when it is opened
            content = claim.read()
            state = content, os.fstat(claim.fileno()).st_mtime_ns
        self.of_others.add(file.name)
        with suppress(ValidationError):  # it is being written
            owner = _Owner.model_validate_json(content)
            if owner.namespace and owner.namespace == self._owner.namespace and not is_running(owner.pid):
                return True
        if file.name not in self._seen or self._seen[file.name][0] != state:
            self._seen[file.name] = state, monotonic()
        return monotonic() - self._seen[file.name][1] > EXPIRY_WALL_S

    def _keep_alive(self, has_ended: Event) -> None:
        while not has_ended.wait(TOUCH_WALL_S):
            for name in list(self._held):
                with suppress(OSError):  # it was released meanwhile
                    os.utime(self._folder / name)
