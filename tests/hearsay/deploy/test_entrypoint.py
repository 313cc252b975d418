"""What a device's container does when it starts, and when Docker restarts it."""

import os
import shlex
import signal
import subprocess
import sys
from functools import partial
from pathlib import Path

import pytest
import yaml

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


def test_container_takes_a_free_place_or_ends(start, tmp_path):
    first, second = (tmp_path / f"device-{device}.lock" for device in range(2))
    first.touch()
    second.touch()
    start_device = partial(start, HEARSAY_PLACES=str(tmp_path))
    for taken, free in ((first, second), (second, first)):
        with holding_lock(taken):
            assert start_device(f"flock --nonblock {free} true || echo locked") == (0, "locked\n")
    with holding_lock(first), holding_lock(second):
        assert start_device("echo ran") == (0, "")


VARIABLE = "${HEARSAY_ARGS:-}"
SPLITS = {
    "docker": lambda command, options: shlex.split(command.replace(VARIABLE, options)),
    "podman": lambda command, options: [word.replace(VARIABLE, options) for word in shlex.split(command)],
}


def start_coordinator(folder, file, engine, options):
    """Start the coordinator of a Compose file with a `hearsay` that prints its arguments, a line each."""
    service = yaml.safe_load(file.read_text())["services"]["coordinator"]
    (folder / "hearsay").write_text('#!/bin/sh\nprintf "%s\\n" "$@"\n')
    (folder / "hearsay").chmod(0o755)
    variables = {"PATH": str(folder), "HEARSAY_OWNER_OF": str(folder)}
    variables |= {name: options for name, value in service["environment"].items() if value == VARIABLE}
    command = [sys.executable, "-S", ENTRYPOINT, *SPLITS[engine](service["command"], options)]
    return subprocess.run(command, env=variables, capture_output=True, text=True)


@pytest.mark.usefixtures("start")
@pytest.mark.parametrize("engine", SPLITS)
def test_coordinator_gets_its_options_as_from_a_shell(tmp_path, engine):
    shipped = ENTRYPOINT.with_name("compose.yaml")  # test_shipped_file.py compares it with a rendered one
    earlier = ENTRYPOINT.parents[1] / "tests/releases/stored/format7/compose/compose.yaml"
    for file, options, words in (
        (earlier, "", []),
        (shipped, "", []),
        (shipped, "--no-figure", ["--no-figure"]),
        (shipped, """--out "a b" --set 'x="$y"' """, ["--out", "a b", "--set", 'x="$y"']),
    ):
        lines = start_coordinator(tmp_path, file, engine, options).stdout.splitlines()
        assert lines[lines.index("/key/run") + 1 :] == words


@pytest.mark.usefixtures("start")
def test_open_quotation_is_refused(tmp_path):
    ended = start_coordinator(tmp_path, ENTRYPOINT.with_name("compose.yaml"), "podman", "--out 'a")
    line = "hearsay: HEARSAY_ARGS=--out 'a: no closing quotation; quote as in a shell\n"
    assert (ended.returncode, ended.stdout, ended.stderr) == (2, "", line)
