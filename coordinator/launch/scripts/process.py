"""One running copy of a user's script.

Each copy leads a session of its own. Ctrl-C therefore reaches only the coordinator, which stops the devices
in order, and whatever a copy has started, such as the workers of a DataLoader, ends with it.
"""

import os
import subprocess
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from signal import SIGKILL
from typing import Protocol

from protocol.host.system import watch_process


class ScriptProcess(Protocol):
    """A copy of a script, on this host or in a container."""

    @property
    def sentinel(self) -> int:
        """A file descriptor that becomes readable when the process has ended."""

    def signal(self, number: int) -> None:
        """Send a signal to the process and to all that it has started."""

    def collect(self) -> int:
        """Release a process that has ended; return its exit code, or minus the number of a fatal signal."""


@dataclass(frozen=True)
class LocalScript:
    """A copy of a script as a child of this process."""

    process: "subprocess.Popen[bytes]"
    sentinel: int

    @classmethod
    def start(
        cls, words: Sequence[str], folder: Path, environment: Mapping[str, str], log: Path
    ) -> "LocalScript":
        """Start a command in a folder, and append its output to a log file; raises OSError."""
        with log.open("ab") as output:
            process = subprocess.Popen(  # noqa: S603  # the user's own command
                words,
                cwd=folder,
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                start_new_session=True,
            )
        try:
            return cls(process, watch_process(process.pid))
        except OSError:  # no descriptor is left
            process.kill()
            process.wait()
            raise

    def signal(self, number: int) -> None:
        """Send a signal to the process and to all that it has started."""
        with suppress(ProcessLookupError, PermissionError):  # macOS refuses a group of zombies
            os.killpg(self.process.pid, number)

    def collect(self) -> int:
        """End the children of the process, and return its exit code."""
        self.signal(SIGKILL)  # the number of the group is not free before the wait
        code = self.process.wait()
        os.close(self.sentinel)
        return code
