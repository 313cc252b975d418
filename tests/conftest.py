"""Fixtures that run real `hearsay` processes and read their logs."""

import gc
import json
import os
import re
import shlex
import signal
import subprocess
import sys
import threading
from contextlib import suppress
from dataclasses import dataclass
from functools import cache
from itertools import count
from pathlib import Path
from select import select
from time import monotonic

# Workers share the cores. Threads of torch that wait for each other would spin, and take minutes for seconds.
os.environ["OMP_NUM_THREADS"] = "1"

import numpy as np
import psutil
import pytest
from preloaded import Commands
from safetensors.numpy import load_file

from coordinator.planning.plan import make_plan
from coordinator.results.event_log import has_log, read_lines
from protocol.experiment.toml_file import load
from protocol.wire.messages import Description

# A shell starts background jobs with SIGINT ignored, and child processes inherit that.
signal.signal(signal.SIGINT, signal.default_int_handler)
signal.signal(signal.SIGHUP, signal.SIG_DFL)

RUN_WALL_S = 100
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


def pytest_collection():
    gc.disable()


def pytest_collection_finish():
    """Spare the garbage collector the modules and tests, which stay to the end."""
    gc.freeze()
    gc.enable()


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
from coordinator.cli import app
for line in sys.stdin:
    out, err, code = io.StringIO(), io.StringIO(), 0
    with contextlib.redirect_stdout(out), contextlib.redirect_stderr(err):
        try:
            app(json.loads(line))
        except SystemExit as end:
            code = end.code or 0
        except Exception:  # a test reads of the crash, and the next command still runs
            traceback.print_exc()
            code = "crashed"
    print(json.dumps([code, out.getvalue(), err.getvalue()]), flush=True)
"""


class Shell:
    """A process that runs `hearsay` commands in sequence.

    Devices are separate processes, but their fork server loads torch only once.
    """

    def __init__(self, folder):
        self.folder = folder
        self.process = subprocess.Popen(
            [sys.executable, "-c", SHELL],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            cwd=folder,
            start_new_session=True,
        )

    def __call__(self, *arguments):
        """Run one command; return its exit code, stdout and stderr."""
        self.process.stdin.write(json.dumps([str(argument) for argument in arguments]) + "\n")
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


def wait_until(condition, process=None, wall_s=60):
    """Poll a condition, for at most wall_s or until a process exits."""
    deadline = monotonic() + wall_s
    while monotonic() < deadline:
        if condition():
            return
        if process is not None and process.poll() is not None:
            assert condition(), process.communicate()
            return
        threading.Event().wait(LOOK_WALL_S)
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
    return [p.pid for p in psutil.process_iter() if _session_of(p.pid) == process.pid]


def _session_of(pid):
    with suppress(ProcessLookupError, PermissionError):
        return os.getsid(pid)
    return None


@pytest.fixture(scope="session", autouse=True)
def state_home(tmp_path_factory):
    """Let coordinators keep their state in a temporary folder, where killed ones leave it."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("XDG_STATE_HOME", str(tmp_path_factory.mktemp("state")))
        yield


@pytest.fixture
def write(tmp_path):
    """Return a function that writes an experiment, text or bytes, and returns its path."""

    def write(text):
        path = tmp_path / "experiment.toml"
        path.write_bytes(text if isinstance(text, bytes) else text.encode())
        return path

    return write


@pytest.fixture
def small(tmp_path):
    """Write a small experiment."""
    file = tmp_path / "small.toml"
    file.write_text(SMALL)
    return file


@pytest.fixture
def planned(small, monkeypatch):
    """Return a function that plans the small experiment with given settings, without starting a device."""
    description = Description(
        num_parameters=NUM_PARAMETERS,
        num_exchanged=NUM_PARAMETERS,
        parameters_norm_sq=PARAMETERS_NORM_SQ,
        num_train=320,
        num_test=80,
        data_found="",
        samples_per_class=((32,) * 10,),
    )
    monkeypatch.setattr("coordinator.planning.plan.describe", lambda experiment: description)
    return lambda *settings: make_plan(load(small, settings))


@pytest.fixture(scope="session")
def commands():
    """Return the process that `hearsay` commands are forked from."""
    commands = Commands()
    yield commands
    commands.close()


@pytest.fixture
def hearsay(commands, tmp_path):
    """Return a function that starts `hearsay run` in the background; its processes end with the test."""
    runs = []

    def start(file, *overrides, out="run", options=(), preloaded=True):
        settings = [part for setting in overrides for part in ("--set", setting)]
        command = commands.start if preloaded else new_python
        runs.append(Run(command, [str(file), *settings, *options], Path(tmp_path) / out))
        return runs[-1]

    yield start
    for run in runs:
        end_session(run.process)


def end_session(process):
    """Kill all processes in the session of a process."""
    for pid in session(process):
        with suppress(ProcessLookupError):
            os.kill(pid, 9)
    process.communicate(timeout=RUN_WALL_S)


@pytest.fixture(scope="session")
def shell(tmp_path_factory):
    """Return a function that runs `hearsay` commands in one process, in an empty folder."""
    shell = Shell(tmp_path_factory.mktemp("shell"))
    yield shell
    end_session(shell.process)


@pytest.fixture(scope="session")
def whole_run(shell, tmp_path_factory):
    """Return a function that runs the small experiment; runs with equal settings are cached.

    code: expected exit code.
    """
    folder = tmp_path_factory.mktemp("whole-runs")
    numbers = count()
    (folder / "small.toml").write_text(SMALL)

    @cache
    def run(*settings, code=0):
        out = folder / f"run-{next(numbers)}"
        overrides = [part for setting in settings for part in ("--set", setting)]
        ended, stdout, stderr = shell(
            "run", folder / "small.toml", *overrides, "--no-figure", "--json", "--out", out
        )
        assert ended == code, stderr
        return WholeRun(json.loads(stdout), stderr, out)

    return run


@pytest.fixture(scope="session")
def real_folder():
    """Return the folder of real image sets, $HEARSAY_DATA or shared/data; skip the test without one."""
    folder = Path(os.environ.get("HEARSAY_DATA") or Path(__file__).parents[2] / "shared" / "data")
    if not folder.is_dir():
        pytest.skip("no real image sets here: set HEARSAY_DATA to their folder, see docs/data.md")
    return folder.resolve()


LISTEN = ("--listen", "tcp://127.0.0.1:*")


@pytest.fixture
def node():
    """Yield a function that starts a device process; all are killed after the test."""
    started = []

    def start(arguments):
        command = [sys.executable, "-P", "-m", "node", *arguments]
        started.append(subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True))
        return started[-1]

    yield start
    for process in started:
        process.kill()
        process.communicate()


def node_arguments(run):
    """Return the arguments for devices that a waiting run prints."""
    for line in run.process.stderr:
        if found := re.fullmatch(
            r"hearsay: waiting for \d x python -P -m node (--coordinator tcp://.*)\n", line
        ):
            return shlex.split(found[1])
    return pytest.fail("it ended before it said so")
