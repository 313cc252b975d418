"""Real `hearsay` processes, their logs, and the small experiment that most of them run."""

import json
import os
import re
import shlex
import signal
import subprocess
import sys
import threading
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from multiprocessing.connection import wait
from pathlib import Path
from select import select
from time import monotonic, thread_time

import numpy as np
import psutil
import pytest
from safetensors.numpy import load_file

from coordinator.results.log.event_log import has_log, read_lines
from protocol.host.system import watch_process

RUN_WALL_S = 300
"""Ends a wait that would last for ever; a busy host may take twenty times as long as an idle one."""
LOOK_WALL_S = 0.05

SMALL = """\
name = "small"
devices = 4
rounds = 6
[data]
kind = "synthetic"
num_samples = 400
num_features = 16
[model]
kind = "mlp"
hidden = [16]
[training]
local_steps = 1
[codec]
packet_bytes = 64
[radio]
tx_power_dbm = 0
grid = "continuous"
[device]
cycles_per_sample = 2e6
tx_circuit_power_w = 0
[resources]
gpus = "none"  # what is held against numbers and bits is the same on every host
"""

# Derived by hand. 474 parameters: 32 packets of up to 15 values and a 32-bit CRC, QPSK, 2 Mbit/s.
# A header has 60 bytes, BPSK, 1 Mbit/s; an acknowledgement is a header and one bit per packet.
NUM_PARAMETERS = (16 * 16 + 16) + 2 * 16 + (16 * 10 + 10)
NUM_PACKETS = 32
PARAMETERS_NORM_SQ = 18.0  # approximately that of the model above
HEADER_AIR_S = 480 / 1e6
FRAME_AIR_S = 32 * (NUM_PARAMETERS + NUM_PACKETS) / 2e6 + HEADER_AIR_S
ACK_AIR_S = HEADER_AIR_S + NUM_PACKETS / 1e6
# In a ring of four all devices are within two hops, so each has its own slot, for a frame and two ACKs.
SUPERFRAME_AIR_S = 4 * FRAME_AIR_S + 4 * 2 * ACK_AIR_S
# A batch of 32 samples, 2 million cycles each, at 1 GHz.
COMPUTE_AIR_S = 32 * 2e6 / 1e9


class Run:
    """A `hearsay run` process in the background."""

    def __init__(self, start, arguments, out):
        """start: starts the command; it is preloaded, or a new Python."""
        self.out = out
        self.process = start("run", "--no-figure", *arguments, "--json", "--out", out)

    def events(self, kind):
        return events(self.out, kind)

    def parameters(self):
        return parameters(self.out)

    def wait_for_round(self, round_):
        """Wait until all devices have reported a round; return their pids."""
        self.wait_until(
            lambda: (
                len({e["device"] for e in self.events("report") if e["round"] >= round_})
                == len(self.pids())
                > 0
            )
        )
        return self.pids()

    def pids(self):
        started = self.events("started")
        return started[0]["pids"] if started else []

    def wait_until(self, condition):
        wait_until(condition, self.process)

    def finish(self):
        """Wait for the end; return the exit code, stdout and stderr."""
        stdout, stderr = self.process.communicate(timeout=RUN_WALL_S)
        return self.process.returncode, stdout, stderr


def new_python(*arguments):
    """Start a `hearsay` command in a new Python, as a user does."""
    return subprocess.Popen(
        [sys.executable, "-m", "coordinator", *map(str, arguments)],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        start_new_session=True,
    )


SHELL = """\
import contextlib, io, json, sys, traceback
from unittest.mock import patch
from typer.main import get_command
from hearsay.cli.app import app
command = get_command(app)  # `app()` would build it for each line
for line in sys.stdin:
    out, err, code = io.StringIO(), io.StringIO(), 0
    arguments, draws = json.loads(line)
    figures = contextlib.nullcontext() if draws else patch("hearsay.sweeps.analysis.figure.draw")
    with contextlib.redirect_stdout(out), contextlib.redirect_stderr(err), figures:
        try:
            command(arguments)
        except SystemExit as end:
            code = end.code or 0
        except Exception:  # a test reads of the crash, and the next command still runs
            traceback.print_exc()
            code = "crashed"
    print(json.dumps([code, out.getvalue(), err.getvalue()]), flush=True)
"""


class Shell:
    """A process that runs `hearsay` commands in sequence, with one fork server and warm caches."""

    def __init__(self, commands, folder):
        self.folder = folder
        self.process = commands.start(program=SHELL, cwd=folder)

    def __call__(self, *arguments, draws=True):
        """Run one command; return its exit code, stdout and stderr.

        draws: whether a sweep draws its figure, which costs as much as a small run.
        """
        self.process.stdin.write(json.dumps([[str(argument) for argument in arguments], draws]) + "\n")
        self.process.stdin.flush()
        assert select([self.process.stdout], [], [], RUN_WALL_S)[0], "no end within the time allowed"
        return json.loads(self.process.stdout.readline())


@dataclass(frozen=True)
class WholeRun:
    """A finished run: summary, printed table and folder."""

    summary: dict
    table: str
    out: Path

    def events(self, kind):
        return events(self.out, kind)

    def parameters(self):
        return parameters(self.out)


def events(out, kind):
    """Return the events of one kind in a run's folder."""
    lines = read_lines(out) if has_log(out) else []
    likely = (line for line in lines if f'"{kind}"'.encode() in line)  # tests poll this, and parsing is slow
    return [event for event in map(json.loads, likely) if event["kind"] == kind]


def parameters(out):
    """Return file name -> vector of final parameters, for all devices of a run."""
    return {
        path.name: np.concatenate([v.reshape(-1) for _, v in sorted(load_file(path).items())])
        for path in sorted(out.glob("device-*.safetensors"))
    }


def contents(folder):
    """Return path -> bytes of all files in a folder, without Python's cached bytecode."""
    return {file: file.read_bytes() for file in folder.rglob("*") if file.is_file() and file.suffix != ".pyc"}


def wait_until(condition, process=None, wall_s=RUN_WALL_S):
    """Poll a condition, for at most wall_s or until a process exits."""
    deadline = monotonic() + wall_s
    while monotonic() < deadline:
        began_s = thread_time()
        if condition():
            return
        if process is not None and process.poll() is not None:
            assert condition(), process.communicate()
            return
        # Reading a long log again and again would take a core from the run.
        threading.Event().wait(min(LOOK_WALL_S + 4 * (thread_time() - began_s), 0.5))
    pytest.fail(f"nothing happened within {wall_s} s")


def alive(pids):
    """Return the processes that still run, without zombies."""
    running = []
    for pid in pids:
        with suppress(psutil.NoSuchProcess):
            if psutil.Process(pid).status() != psutil.STATUS_ZOMBIE:
                running.append(pid)
    return running


def session(process):
    """Return all processes in the session of a run."""
    return [pid for pid in psutil.pids() if _session_of(pid) == process.pid]


def _session_of(pid):
    with suppress(ProcessLookupError, PermissionError):
        return os.getsid(pid)
    return None


def end_session(process):
    """Kill all processes in the session of a process, and wait until they have given up locks and ports.

    The process itself goes first, so that it sees none of the others die.
    """
    with ExitStack() as opened:
        ends = []
        for pid in sorted(session(process), key=lambda pid: pid != process.pid):
            with suppress(ProcessLookupError):
                ends.append(watch_process(pid))
                opened.callback(os.close, ends[-1])
                os.kill(pid, signal.SIGKILL)
        for end in ends:
            assert wait([end], RUN_WALL_S), "a killed process has not ended"
    process.communicate(timeout=RUN_WALL_S)


LISTEN = ("--listen", "tcp://127.0.0.1:*")


def node_arguments(run):
    """Return the arguments for devices that a waiting run prints."""
    for line in run.process.stderr:
        if found := re.fullmatch(
            r"hearsay: waiting for \d x python -P -m node (--coordinator tcp://.*)\n", line
        ):
            return shlex.split(found[1])
    return pytest.fail("it ended before it said so")
