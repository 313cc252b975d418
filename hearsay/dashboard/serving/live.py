"""The page of `--live`: `hearsay serve` as a process beside the run, which never waits for it."""

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from select import select

from protocol.errors import BadInput, RunError

START_WALL_S = 60.0
END_WALL_S = 15.0


@contextmanager
def live_page(folder: Path, port: int | None) -> Iterator[str]:
    """Serve the runs that are or will be in a folder; yield the line with the address.

    Raises BadInput if the port is in use. The server also ends if this process is killed.
    """
    command = [sys.executable, "-P", "-m", "coordinator", "serve", "--attached"]
    with subprocess.Popen(  # noqa: S603
        [*command, *([] if port is None else ["--port", str(port)]), "--", str(folder)],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        env=os.environ | {"PYTHONWARNINGS": "ignore"},  # the first line must be the address or the refusal
        text=True,
        errors="replace",
        process_group=0,  # after Ctrl-C it still shows how the run ends
    ) as server:
        assert server.stdout is not None
        try:
            line = (
                server.stdout.readline().strip() if select([server.stdout], [], [], START_WALL_S)[0] else ""
            )
            if line.startswith("hearsay: "):
                raise BadInput(line.removeprefix("hearsay: "))
            if "http://" not in line:
                raise RunError(f"--live: the dashboard did not start; `hearsay serve {folder}` shows why")
            yield line
        finally:
            with suppress(subprocess.TimeoutExpired):
                server.communicate(timeout=END_WALL_S)
            server.kill()
