"""Ctrl-C ends all processes of a benchmark."""

import os
import signal
import subprocess
import sys
from contextlib import suppress

import psutil
import pytest

from tests.support.runs import RUN_WALL_S, alive, end_session, session, wait_until

pytestmark = [pytest.mark.processes, pytest.mark.long]

TINY = ("--devices", "3", "--params", "100k", "--transport", "zmq", "--radio", "ideal", "--rounds", "100")
MANY = 5
"""A benchmark has more child processes than this once its baseline runs: server, tracker, devices."""


def is_baseline(process):
    with suppress(psutil.NoSuchProcess):  # devices of the previous run may be exiting
        return any("node.bench.baseline" in part for part in process.cmdline())
    return False


def test_interrupt_during_baseline(tmp_path):
    """Processes of the baseline are not in the terminal's session, so they do not receive its Ctrl-C."""
    out = tmp_path / "bench"
    bench = subprocess.Popen(
        [sys.executable, "-m", "coordinator", "bench", "latency", *TINY, "--out", out],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        start_new_session=True,
    )
    children = []
    try:

        def baseline_runs():
            children[:] = psutil.Process(bench.pid).children(recursive=True)
            return any(map(is_baseline, children)) and len(children) > MANY

        wait_until(baseline_runs, bench)
        baseline = [process for process in children if os.getsid(process.pid) != bench.pid]
        assert len(baseline) > 3
        for process in baseline:
            process.suspend()  # cannot end by itself
        os.killpg(bench.pid, signal.SIGINT)
        stdout, stderr = bench.communicate(timeout=RUN_WALL_S)
        assert (bench.returncode, stdout) == (130, ""), stderr
        wait_until(lambda: not session(bench) and not alive([process.pid for process in children]))
    finally:
        for process in children:
            with suppress(psutil.NoSuchProcess):
                process.kill()
        end_session(bench)
    assert "hearsay: interrupted before a run was finished; nothing was kept" in stderr
    assert not out.exists()
