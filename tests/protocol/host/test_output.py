"""Commands whose output is read only in part, or cannot be written."""

import os
import pty
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest

from protocol.host.output import is_blocked
from tests.support.runs import RUN_WALL_S

HEARSAY = Path(sys.executable).with_name("hearsay")


def hearsay(redirection, *arguments):
    """Run a command in a shell that redirects its output; return its exit code and stderr."""
    script = f'"$0" "$@" {redirection}'
    done = subprocess.run(
        ["bash", "-c", script, HEARSAY, *arguments],
        capture_output=True,
        text=True,
        timeout=RUN_WALL_S,
        check=False,
    )
    return done.returncode, done.stderr


@pytest.mark.parametrize(
    ("redirection", "command"),
    [(">&-", "--version"), (">&- 2>&-", "--version"), ("| head -1; exit ${PIPESTATUS[0]}", "schema")],
)
def test_output_without_reader(redirection, command):
    assert hearsay(redirection, command) == (0, "")


def test_full_disk():
    code, stderr = hearsay("> /dev/full", "schema")
    assert (code, stderr) == (1, "hearsay: stdout cannot be written (No space left on device)\n")
    assert hearsay("2> /dev/full", "run", "no-such-file") == (2, "")


WRITE = """\
import sys
from protocol.host.output import tolerate_lost_output
tolerate_lost_output()
sys.stdout.write("x" * 1_000_000)
"""


def test_non_blocking_pipe():
    """Other programs may leave a shared terminal or pipe in non-blocking mode."""
    reads, writes = os.pipe()
    os.set_blocking(writes, False)
    with subprocess.Popen([sys.executable, "-c", WRITE], stdout=writes) as process:
        os.close(writes)
        with os.fdopen(reads, "rb") as pipe:
            assert len(pipe.read()) == 1_000_000
    assert process.returncode == 0


def test_blocked_terminal():
    terminal, end = pty.openpty()
    os.set_blocking(end, False)
    with os.fdopen(terminal, "rb", buffering=0) as reader, os.fdopen(end, "w") as stream:
        assert not is_blocked(stream)
        written = 0
        with suppress(BlockingIOError):
            while True:
                written += os.write(end, b"x" * 100)
        assert is_blocked(stream)
        while written > 0:
            written -= len(reader.read(written))
        assert not is_blocked(stream)


DRAW = """\
import sys
from hearsay.terminal.console import open_console
from hearsay.terminal.live_view import LiveView
from protocol.experiment.experiment import Experiment
with LiveView(open_console(), Experiment(devices=32), "a run") as view:
    for _ in range(int(sys.argv[1])):
        view._draw()
"""


def test_live_view_in_a_log(tmp_path):
    """FORCE_COLOR does not make a file a terminal; a live display would overwrite it from the start."""
    log = tmp_path / "log"
    log.write_text("before\n")
    environment = os.environ | {"FORCE_COLOR": "1"}
    with log.open("a") as end:
        subprocess.run([sys.executable, "-c", DRAW, "2"], stdout=end, timeout=30, check=True, env=environment)
    assert log.read_text().startswith("before\n")
    assert "\x1b" not in log.read_text()


def test_live_view_on_a_blocked_terminal():
    """As after Ctrl-S or over a dead connection: 40 tables exceed the buffer of a terminal."""
    terminal, end = pty.openpty()
    try:
        subprocess.run([sys.executable, "-c", DRAW, "40"], stdout=end, timeout=30, check=True)
        with os.fdopen(end, "w", closefd=False) as stream:
            assert is_blocked(stream)
        os.set_blocking(terminal, False)
        assert b"starting 32 devices" in os.read(terminal, 100_000)
    finally:
        os.close(terminal)
        os.close(end)
