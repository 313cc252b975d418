"""Standard output and error of a command, which continues if they can no longer be written.

If a terminal is closed, `head` has exited or the disk of a log is full, the output is lost, not the work.
"""

import io
import os
import sys
from contextlib import suppress
from errno import EIO, EPIPE
from select import select
from typing import IO, TYPE_CHECKING, TextIO

from protocol.errors import RunError

if TYPE_CHECKING:
    from _typeshed import ReadableBuffer

NO_READER_ERRORS = (EPIPE, EIO)
"""Errors of writing to a pipe or a terminal without a reader."""


class _Stream(io.FileIO):
    """Standard stream that accepts every write; output that cannot be written is lost."""

    fault: OSError | None = None
    """Error of the last write that failed."""

    def write(self, data: "ReadableBuffer", /) -> int:
        """Write as much as possible at once; return the number of bytes that are written or lost."""
        try:
            while (written := super().write(data)) is None:  # another process made the stream non-blocking
                select([], [self], [])
            return written
        except OSError as error:
            self.fault = error
            return memoryview(data).nbytes


class _LiveTerminal(_Stream):
    """Terminal for live displays: output that it does not accept at once is lost."""

    def write(self, data: "ReadableBuffer", /) -> int:
        """Write as much as possible without waiting; return the number of bytes that are written or lost."""
        with suppress(OSError):
            io.FileIO.write(self, data)
        return memoryview(data).nbytes


def open_live_terminal(terminal: IO[str]) -> TextIO:
    """Open a terminal again for live displays; writes never wait, even after Ctrl-S or on a dead connection.

    Raises OSError.
    """
    again = os.open(f"/dev/fd/{terminal.fileno()}", os.O_WRONLY | os.O_NONBLOCK | os.O_NOCTTY | os.O_CLOEXEC)
    return io.TextIOWrapper(
        _LiveTerminal(again, "w"),
        encoding=getattr(terminal, "encoding", None),
        errors="replace",
        write_through=True,
    )


def tolerate_lost_output() -> None:
    """Make writes to stdout and stderr never fail, nor the exit of this process because of them."""
    for number in range(3):
        try:
            os.fstat(number)
        except OSError:  # closed: the next file to be opened would become stdin, stdout or stderr
            os.set_inheritable(os.open(os.devnull, os.O_RDWR), True)
    sys.stdout, sys.stderr = _reopen(1, sys.stdout), _reopen(2, sys.stderr)


def require_output() -> None:
    """Raise RunError if stdout could not be written although it still has a reader."""
    sys.stdout.flush()
    stream = getattr(getattr(sys.stdout, "buffer", None), "raw", None)
    fault = stream.fault if isinstance(stream, _Stream) else None
    if fault is not None and fault.errno not in NO_READER_ERRORS:
        raise RunError(f"stdout cannot be written ({fault.strerror})")


def is_blocked(stream: IO[str]) -> bool:
    """Return whether a write would wait for the reader: after Ctrl-S, for a pager, on a dead connection."""
    try:
        return not select([], [stream], [], 0)[1]
    except OSError, ValueError:  # no descriptor to wait for
        return False


def _reopen(number: int, before: TextIO | None) -> TextIO:
    """Open a standard stream with Python's usual settings; before: the old stream, None if it was closed."""
    return io.TextIOWrapper(
        io.BufferedWriter(_Stream(number, "w", closefd=False)),
        encoding=before.encoding if before else "utf-8",
        errors=before.errors if before else "replace",
        line_buffering=number == 2 or os.isatty(number),
    )
