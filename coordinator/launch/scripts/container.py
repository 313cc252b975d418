"""Lets the coordinator start, signal and watch a script in another container, as it does a child process.

The device's container runs `python -m coordinator.launch.scripts.container FOLDER DEVICE COMMAND...`, and
listens at a Unix socket in FOLDER, a common volume. Each connection starts COMMAND once. The coordinator
sends a line of JSON with variables and the log file, and then one byte for each signal. The answer is the
exit code. With `--gpus SETTINGS` before FOLDER, the script sees only one of the container's GPUs.
"""
# See docs/decisions/processes.md#containers

import errno
import json
import os
import signal
import socket
import sys
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from pathlib import Path
from select import select
from time import monotonic, sleep

from coordinator.control.interrupt import Interrupt
from coordinator.launch.scripts.process import LocalScript
from coordinator.launch.scripts.script_output import Echo
from protocol.errors import EXIT_SIGNAL, Interrupted

PIPE = "coordinator"
"""The pipe in the common folder that the coordinator's container holds open (docker/entrypoint.py)."""
LISTEN_WALL_S = 120.0
"""How long the container of a device may take to listen."""
LOOK_WALL_S = 0.1
EXIT_NOT_STARTED = 127
"""The code with which shells report a command that they cannot start."""


@dataclass(frozen=True)
class ContainerScript:
    """The coordinator's handle of a copy in a device's container."""

    connection: socket.socket

    @classmethod
    def start(
        cls, folder: Path, device: int, environment: Mapping[str, str], log: Path, interrupt: Interrupt
    ) -> "ContainerScript":
        """Start the script of a device, with these variables added; raises OSError or Interrupted."""
        address = await_container(folder, device, interrupt)
        connection = socket.socket(socket.AF_UNIX)
        try:
            connection.connect(str(address))
            connection.sendall(json.dumps({"environment": environment, "log": str(log)}).encode() + b"\n")
        except OSError as error:
            connection.close()
            raise OSError(errno.ESRCH, f"the container of device {device} is not running") from error
        return cls(connection)

    @property
    def sentinel(self) -> int:
        """A file descriptor that becomes readable when the script or its container has ended."""
        return self.connection.fileno()

    def signal(self, number: int) -> None:
        """Send a signal to the script and to all that it has started."""
        with suppress(OSError):  # it has just ended
            self.connection.sendall(bytes([number]))

    def collect(self) -> int:
        """Return the exit code of the script; a container that ends without one was killed."""
        with self.connection, suppress(OSError, ValueError):
            return int(self.connection.recv(16))
        return -signal.SIGKILL


@dataclass
class ScriptHost:
    """Runs the script in a device's container whenever the coordinator asks for it."""

    words: Sequence[str]
    variables: Mapping[str, str] = field(default_factory=dict)
    """Environment variables that this container has chosen for the script."""
    is_stopped: bool = False
    """Whether the container was asked to stop."""
    _script: LocalScript | None = None
    _echoes: dict[Path, Echo] = field(default_factory=dict)

    def serve(self, folder: Path, device: int) -> int:
        """Serve until the coordinator has ended; return the last exit code, as a shell would."""
        code = 0
        address = _address(folder, device)
        draft = address.with_suffix(".new")  # the coordinator connects as soon as it sees the name
        pipe = os.open(folder / PIPE, os.O_RDONLY | os.O_NONBLOCK)
        with socket.socket(socket.AF_UNIX) as listener, os.fdopen(pipe, "rb", buffering=0) as coordinator:
            draft.unlink(missing_ok=True)
            listener.bind(str(draft))
            listener.listen()
            draft.rename(address)
            while not self.is_stopped and coordinator.read(1) != b"":
                if select([listener], [], [], LOOK_WALL_S)[0]:
                    with listener.accept()[0] as connection:
                        with ExitStack() as cleanup:
                            code = self._run(connection, cleanup)
                        with suppress(OSError):  # the coordinator was killed
                            connection.sendall(str(code).encode())
        return code if code >= 0 else EXIT_SIGNAL - code

    def stop(self, number: int, _frame: object) -> None:
        """Pass a signal on to the script, and start no further copy."""
        self.is_stopped = True
        if self._script:
            self._script.signal(number)

    def _run(self, connection: socket.socket, cleanup: ExitStack) -> int:
        """Run one copy, and repeat its log on stdout for `docker compose logs`; return its exit code."""
        with connection.makefile("rb", buffering=0) as unbuffered:  # signals follow the line
            request = json.loads(unbuffered.readline())
        log = Path(request["log"])
        echo = self._echoes.setdefault(log, Echo(log, lambda _: False))
        environment = {**os.environ, **self.variables, **request["environment"]}
        words, folder = self.words, Path.cwd()
        if environment.get("HEARSAY_COMPARE"):  # these modules load all settings
            from coordinator.launch.scripts.launcher import apart_from_other_runs
            from coordinator.launch.scripts.user_script import UserScript

            given = UserScript(tuple(words), folder)
            apart = cleanup.enter_context(apart_from_other_runs(given, log.parent.parent, log.stem))
            words, folder = apart.words, apart.folder
        try:
            script = LocalScript.start(words, folder, environment, log)
        except OSError as error:
            with suppress(OSError), log.open("a", encoding="utf-8") as output:
                output.write(f"{self.words[0]}: cannot be started in the container ({error.strerror})\n")
            return EXIT_NOT_STARTED
        self._script = script
        watched = [script.sentinel, connection.fileno()]
        while script.sentinel not in (ready := select(watched, [], [], LOOK_WALL_S)[0]):
            if ready and (numbers := connection.recv(1)):
                script.signal(numbers[0])
            elif ready:  # without its coordinator, a script continues or leaves as on any other host
                watched.pop()
            echo.copy(sys.stdout)
        self._script = None
        code = script.collect()
        echo.copy(sys.stdout, is_over=True)
        return code


def await_container(folder: Path, device: int, interrupt: Interrupt) -> Path:
    """Return the address of a device's container, once it listens or is overdue; raises Interrupted."""
    address = _address(folder, device)
    deadline_s = monotonic() + LISTEN_WALL_S
    while not address.exists() and monotonic() < deadline_s:
        if interrupt.count:
            raise Interrupted
        sleep(LOOK_WALL_S)
    return address


def _address(folder: Path, device: int) -> Path:
    return folder / f"device-{device}.socket"


def main() -> None:
    """Serve the script of one device, and exit with its code."""
    has_gpus = sys.argv[1] == "--gpus"
    folder, device, *words = sys.argv[3 if has_gpus else 1 :]
    host = ScriptHost(words)
    if has_gpus:
        from coordinator.launch.scripts.gpus import choose_in_container  # it loads all settings

        host.variables = choose_in_container(sys.argv[2], Path(folder)).variables_of(int(device))
    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        signal.signal(number, host.stop)
    sys.exit(host.serve(Path(folder), int(device)))


if __name__ == "__main__":
    main()
