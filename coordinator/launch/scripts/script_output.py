"""Reads the log files of scripts for the terminal: the lines of device 0, and the last ones of a failure."""

import re
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import TextIO

from protocol.host.output import is_blocked

READ_BYTES = 2**16
"""Most bytes that are read at a time, so that the coordinator keeps serving the devices."""
MAX_LINE_CHARACTERS = 1000
"""Longer lines are cut; a line of this length fits into a pipe that is not blocked."""
NUM_LAST_LINES = 12


class Echo:
    """Copies the new lines of a growing file to a stream, without waiting for the stream's reader."""

    def __init__(self, file: Path, skips: Callable[[str], bool]) -> None:
        self._file, self._skips = file, skips
        self._position = 0
        with suppress(OSError):  # a resumed run has the output of its earlier scripts
            self._position = file.stat().st_size
        self._begun = b""
        """A line that has no end yet."""
        self._lines: list[bytes] = []

    def copy(self, stream: TextIO, *, is_over: bool = False) -> None:
        """Write new lines; is_over: the file grows no more, so all of it is written."""
        while self._write(stream) and self._read() and self._write(stream) and is_over:
            pass
        if is_over and self._begun and not self._lines:
            self._lines, self._begun = [self._begun], b""
            self._write(stream)

    def _read(self) -> bool:
        more = b""
        with suppress(OSError), self._file.open("rb") as opened:
            opened.seek(self._position)
            more = opened.read(READ_BYTES)
        self._position += len(more)
        *self._lines, begun = (self._begun + more).split(b"\n")
        self._begun = begun[-READ_BYTES:]  # a progress bar rewrites its line for hours
        return bool(more)

    def _write(self, stream: TextIO) -> bool:
        """Write the lines that were read; return whether the stream has taken all."""
        while self._lines and not is_blocked(stream):
            if not self._skips(line := _as_shown(self._lines.pop(0))):
                stream.write(f"{line}\n")
                stream.flush()
        return not self._lines


def last_lines(file: Path, start: int = 0) -> list[str]:
    """Return the last lines of a file that are not blank, from the byte start on."""
    try:
        with file.open("rb") as opened:
            opened.seek(max(start, file.stat().st_size - READ_BYTES))
            lines = [_as_shown(line) for line in opened.read().split(b"\n")]
    except OSError:
        return []
    return [line for line in lines if line.strip()][-NUM_LAST_LINES:]


def describe_end(device: int, how: str, log: Path, lines: Sequence[str]) -> str:
    """Return the text that shows the last lines of a copy that has failed."""
    return f"hearsay: device {device}: {how}; {log} ends:\n" + "".join(f"  {line}\n" for line in lines)


def log_file(logs: Path, device: int) -> Path:
    """Return the file with the output of a device's copies."""
    return logs / f"device-{device}.log"


def _as_shown(line: bytes) -> str:
    """Return what a terminal leaves of a line: the last state of a progress bar, without cursor movements."""
    text = line.rstrip(b"\r").rpartition(b"\r")[2].decode(errors="replace")
    return re.sub(r"\x1b\[[0-9;?]*[A-Za-z]", "", text)[:MAX_LINE_CHARACTERS]
