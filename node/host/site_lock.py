"""Keeps the processes of a second run out of a site folder, whose files describe one run at a time."""

import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from protocol.errors import BadInput
from protocol.host.status import own_status
from protocol.host.storage.files import holding_lock, lock

IN_USE = ".in-use"
"""Has the id of the run whose processes share a lock on this file. Without a lock, it means nothing."""
MAX_ID_BYTES = 1024


@contextmanager
def serving_run(folder: Path | None, run_id: str) -> Iterator[None]:
    """Reserve a site folder for a run, until the context or the process ends.

    Other processes of the same run are admitted: workers share a folder, and a new process of a site replaces
    the old one. Raises BadInput while a process of another run has the folder.
    """
    with ExitStack() as stack:
        if folder is not None and (other := _reserve(folder, run_id, stack)):
            own_status().folder = None  # the status there is that of the other run
            raise BadInput(
                f"--folder {folder}: is in use by run {other}, and serves one run at a time; join run "
                f"{run_id} when that has ended, or name another folder"
            )
        yield


def _reserve(folder: Path, run_id: str, stack: ExitStack) -> str:
    """Lock the folder for as long as the stack is open; return the run that has it instead, if any."""
    own = run_id.encode()[:MAX_ID_BYTES]
    try:
        descriptor = os.open(folder / IN_USE, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    except OSError:  # the first write to that folder fails with its own message
        return ""
    stack.callback(os.close, descriptor)
    with holding_lock(folder):  # a lock is released for a moment when it becomes a shared one
        try:
            lock(descriptor, wait=False)
        except BlockingIOError:
            if (holder := os.pread(descriptor, MAX_ID_BYTES, 0).rstrip()) not in (own, b""):
                return holder.decode(errors="replace")
        else:
            with suppress(OSError):  # a full disk; the file keeps its size, so only a new one can be empty
                os.pwrite(descriptor, own.ljust(MAX_ID_BYTES), 0)
        lock(descriptor, wait=False, shared=True)
    return ""
