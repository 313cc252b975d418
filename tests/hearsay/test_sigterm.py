"""The watch for SIGTERM, each time in a new Python without torch."""

import signal
import subprocess
import sys

import pytest

from tests.support import ROOT
from tests.support.runs import RUN_WALL_S

pytestmark = pytest.mark.processes
SETUP = """
import ctypes, os, signal, threading
import hearsay.sigterm as sigterm
watch = sigterm.SigtermWatch(lambda: print("left", flush=True))
def terminate(): os.kill(os.getpid(), signal.SIGTERM)
def own(*_): print("own", flush=True)
"""
KILLED = -signal.SIGTERM
CASES = {
    "no handler": ("watch.start(); terminate(); print('alive')", KILLED, "left"),
    "postponed": (
        "watch.start()\nwith watch: terminate(); print(watch.terminated.is_set(), flush=True)\n"
        "print('alive')",
        KILLED,
        "True left",
    ),
    "earlier handler": (
        "signal.signal(15, own); watch.start(); terminate(); print(watch.terminated.wait(20)); watch.stop()",
        0,
        "own True",
    ),
    "later handler that calls the one before it": (
        "watch.start(); before = signal.signal(15, lambda *it: own() or before(*it))\n"
        "terminate(); print(watch.has_arrived()); watch.stop(); terminate()",
        0,
        "own True own",
    ),
    "ignored": (
        "signal.signal(15, signal.SIG_IGN); watch.start(); terminate(); print(watch.has_arrived())",
        0,
        "False",
    ),
    "another signal": (
        "signal.signal(signal.SIGUSR1, own); watch.start(); signal.raise_signal(signal.SIGUSR1)\n"
        "print(watch.has_arrived())",
        0,
        "own False",
    ),
    "stopped": (
        "watch.start(); watch.stop(); print(signal.set_wakeup_fd(-1), threading.active_count(), flush=True)\n"
        "terminate()",
        KILLED,
        "-1 1",
    ),
    "blocked in a library": (
        "sigterm.GRACE_WALL_S = 0.1; watch.start(); own_life, _ = os.pipe(); os.dup2(own_life, 0)\n"
        "ctypes.CDLL(None).system(b'kill %d; cat' % os.getpid())",
        KILLED,
        "",
    ),
    "child that is terminated at once": (
        "watch.start()\nfor _ in range(20):\n"
        "    if not (child := os.fork()): threading.Event().wait()\n"
        "    os.kill(child, 15); assert os.waitpid(child, 0)[1] == 15\n"
        "print(watch.has_arrived())",
        0,
        "False",
    ),
    "event loop": (
        "import asyncio; loop = asyncio.new_event_loop()\n"
        "loop.add_signal_handler(signal.SIGUSR1, loop.stop)\n"
        "watch.start(); signal.raise_signal(signal.SIGUSR1); loop.run_forever(); terminate()",
        KILLED,
        "left",
    ),
}


@pytest.mark.parametrize("case", CASES)
def test_process_ends_as_without_the_watch(case):
    code, exit_code, printed = CASES[case]
    command = [sys.executable, "-c", SETUP + code]
    ended = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=RUN_WALL_S, check=False)
    assert (ended.returncode, ended.stdout.split()) == (exit_code, printed.split()), ended.stderr
