"""The exit codes by which Docker decides on a restart of a device's container."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

ENTRYPOINT = Path(__file__).parents[3] / "docker" / "entrypoint.py"


@pytest.mark.parametrize(
    ("script", "code", "output"),
    [
        ("exit 2", 0, ""),
        ("kill -KILL $$", 128 + signal.SIGKILL, ""),
        ("trap 'echo stopped; exit 3' TERM; kill -TERM $PPID; while :; do :; done", 0, "stopped\n"),
    ],
    ids=["refused", "killed", "stopped"],
)
def test_only_a_killed_device_fails(tmp_path, script, code, output):
    variables = {"HEARSAY_FAILS_ONLY_IF_KILLED": "1", "HEARSAY_OWNER_OF": str(tmp_path)}
    if os.getuid() == 0 and not Path("/proc/self/setgroups").read_text().startswith("allow"):
        pytest.skip("root cannot change its groups here")
    command = [sys.executable, "-S", ENTRYPOINT, "sh", "-c", script]
    ended = subprocess.run(command, env=os.environ | variables, capture_output=True, text=True, check=False)
    assert (ended.returncode, ended.stdout) == (code, output)
