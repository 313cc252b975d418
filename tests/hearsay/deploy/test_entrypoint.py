"""What a device's container does when Docker restarts it."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from protocol.host.storage.files import holding_lock

ENTRYPOINT = Path(__file__).parents[3] / "docker" / "entrypoint.py"

pytestmark = pytest.mark.optional


@pytest.fixture
def start(tmp_path):
    """Return a function that runs a script as the container's command; it returns exit code and output."""
    if os.getuid() == 0 and not Path("/proc/self/setgroups").read_text().startswith("allow"):
        pytest.skip("root cannot change its groups here")
    variables = {"HEARSAY_RESTARTS": "2", "HEARSAY_OWNER_OF": str(tmp_path), "TMPDIR": str(tmp_path)}

    variables["HEARSAY_PIPE"] = str(tmp_path / "pipe")

    def start(script, *options, **more):
        command = [sys.executable, "-S", ENTRYPOINT, *options, "sh", "-c", script]
        ended = subprocess.run(command, env=os.environ | variables | more, capture_output=True, text=True)
        return ended.returncode, ended.stdout + ended.stderr

    return start


@pytest.mark.parametrize(
    ("script", "code", "num_repeats"),
    [
        ("exit 0", 0, 0),
        ("exit 2", 2, 2),
        ("kill -KILL $$", 128 + signal.SIGKILL, 0),
        ("trap 'exit 3' TERM; kill -TERM $PPID; while :; do :; done", 3, 0),
    ],
    ids=["finished", "refused", "killed", "stopped"],
)
def test_restarts_repeat_only_a_failure_of_the_device_itself(start, script, code, num_repeats):
    assert start(script) == (code, "")
    assert [start("echo ran") for _ in range(num_repeats + 1)] == [(code, "")] * num_repeats + [(0, "ran\n")]


def test_later_start_runs_the_device(start, tmp_path):
    assert start("exit 2") == (2, "")
    os.utime(tmp_path / "hearsay-exit-codes", (0, 0))
    assert [start("echo ran"), start("echo ran")] == [(0, "ran\n")] * 2


def test_device_runs_only_if_its_coordinator_has_written_the_key(start, tmp_path):
    os.mkfifo(tmp_path / "pipe")  # without a writer, as after the end of the coordinator
    key = tmp_path / "key"
    assert start("echo ran", "--after", key) == (0, "")
    key.touch()
    assert start("exit 2", "--after", key) == (2, "")
    key.unlink()
    assert start("echo ran", "--after", key) == (2, "")


def test_surplus_container_says_why_it_is_idle(start, tmp_path):
    os.mkfifo(tmp_path / "pipe")
    place = tmp_path / "device-3.lock"
    assert start("echo ran", HEARSAY_PLACE=str(place)) == (0, "ran\n")
    with holding_lock(place):
        code, output = start("echo ran", HEARSAY_PLACE=str(place))
    assert code == 0
    assert output.startswith("hearsay: this container is idle, since another one is device 3; for more")
