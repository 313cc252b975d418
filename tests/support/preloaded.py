"""Starts `hearsay` commands from a process that has all modules loaded, since importing torch takes seconds.

A command is a process in a session of its own, with pipes, as with subprocess.Popen. Only imports and warm
caches are shared, its own and those of the server that it forks its devices from. Some tests start commands
in the usual way, so that this way is tested, too (test_environment.py, test_launcher.py).
"""

import atexit
import ctypes
import gc
import json
import multiprocessing.util
import os
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import threading
from concurrent.futures import ThreadPoolExecutor
from concurrent.futures import TimeoutError as NotYet
from contextlib import suppress
from functools import cache
from importlib import import_module
from multiprocessing import resource_tracker
from multiprocessing.connection import wait
from pathlib import Path
from select import select
from unittest.mock import patch

import psutil
import typer.main

from coordinator.__main__ import _environment
from coordinator.launch.fork_server import remove_socket
from protocol.host.garbage import freeze_objects
from protocol.host.system import set_exit_code, watch_process
from tests.support import ROOT, forked_python, hold
from tests.support.runs import RUN_WALL_S
from tests.support.stacks import stacks

MAX_REQUEST_BYTES = 2**20
MADV_COLLAPSE = 25
PRELOAD = (
    "coordinator.launch.quick_start",  # first, as in the fork server
    "torch._dynamo",
    "node.process",
    "node.commands.survey",
    "hearsay.standalone.invited",
    "hearsay.cli.app",
    "hearsay.running.starting",
    "hearsay.running.launchers",
    "hearsay.planning.plan",
    "coordinator.results.figures.report",
    "coordinator.results.summary.table",
    "hearsay.terminal.live_view",
    "pandas",
    "scipy.signal",  # with scipy.stats, most of the time that a private device needs to import Opacus
    "sklearn.linear_model",
    "sklearn.datasets",
    "protocol.metrics",
    "protocol.stored.remembered_policy",
    "hearsay.comparison",
    "node.lifecycle.device_options",
    "node.commands.describe",
    "node.workloads.tables.formats",
    "node.workloads.tables.roles",
)
WARM_UP = "from coordinator.launch.fork_server import warm_up; warm_up()"
"""Forks the server of devices while the process still has a single thread."""
HEARSAY = "from coordinator.__main__ import main; main()"
TRANSFORMERS = "node.workloads.pretrained.preload"
TRAINER = "transformers.trainer"
NODE = "import runpy; runpy.run_module('node', run_name='__main__')"
LIBRARY = "HEARSAY_TEST_LIBRARY"
"""Names a further module that a command finds imported."""


def preloading(module):
    """Return a context whose commands start with a large library, which is imported once for all tests.

    The import does not see the environment variables of a test. Other commands stay without the library.
    """
    return patch.dict(os.environ, {LIBRARY: module})


class Commands:
    """The process that commands are forked from."""

    def __init__(self, address=None):
        """address: that of another instance, whose process is then shared; by default a new one starts."""
        self.address, self._process = address, None
        if address is None:
            self.address = str(Path(tempfile.mkdtemp(), "commands"))
            with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as requests:
                requests.bind(self.address)
                command = [sys.executable, "-m", __name__, str(requests.fileno())]
                self._process = subprocess.Popen(
                    command, cwd=ROOT, stdin=subprocess.PIPE, pass_fds=[requests.fileno()]
                )

    def start(self, *arguments, before="", program=HEARSAY, cwd=None):
        """Start a `hearsay` command, or another program that starts devices; before: code to run first."""
        return self.python(f"{WARM_UP}\n{before}\n{program}", *arguments, cwd=cwd)

    def run(self, *arguments, cwd=None, preload=""):
        """Run a `hearsay` command to its end, like subprocess.run.

        preload: a module for `preloading`.
        """
        with preloading(preload):
            command = self.start(*arguments, cwd=cwd)
        output = command.communicate(RUN_WALL_S)
        return subprocess.CompletedProcess(arguments, command.returncode, *output)

    def node(self, *arguments, before=""):
        """Start `python -m node`; before: Python code to run first."""
        return self.python(f"{before}\n{NODE}", *arguments)

    def python(self, code, *arguments, cwd=None):
        """Start `python -c` with the present environment."""
        return Command(self.address, code, [str(argument) for argument in arguments], cwd or Path.cwd())

    def close(self):
        """End the process, if this instance has started it; commands go on."""
        if self._process:
            self._process.kill()
            self._process.communicate()
            remove_socket(self.address)


class Command:
    """A started command; it has the methods of subprocess.Popen that the tests use."""

    def __init__(self, address, code, arguments, cwd):
        self.args, self.returncode = arguments, None
        reading, writing = zip(*(os.pipe() for _ in range(3)), strict=True)
        stdin, to_stdin = os.pipe()
        self.stdin = os.fdopen(to_stdin, "w")
        request = json.dumps([code, arguments, str(cwd), dict(os.environ)]).encode()
        assert len(request) < MAX_REQUEST_BYTES
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as server:
            server.connect(address)
            socket.send_fds(server, [request], [stdin, *writing])
        for descriptor in (stdin, *writing):
            os.close(descriptor)
        self.stdout, self.stderr = (os.fdopen(descriptor) for descriptor in reading[:2])
        self._status = os.fdopen(reading[2], "rb", buffering=0)  # or `select` would miss a line in the buffer
        self.pid = int(self._status.readline())

    def poll(self):
        """Return the exit code; None while the command runs."""
        if self.returncode is None and select([self._status], [], [], 0)[0]:
            self.returncode = int(self._status.readline())
        return self.returncode

    def wait(self, timeout=None):
        """Wait for the exit code; raises subprocess.TimeoutExpired."""
        if self.returncode is None and not select([self._status], [], [], timeout)[0]:
            raise subprocess.TimeoutExpired(self.args, timeout)
        return self.poll()

    def communicate(self, timeout=None):
        """Return stdout and stderr once all processes that hold them have ended."""
        if self.stdout.closed:
            return "", ""
        self.stdin.close()
        with ThreadPoolExecutor(2) as pool:
            output = [pool.submit(stream.read) for stream in (self.stdout, self.stderr)]
            try:
                texts = [text.result(timeout) for text in output]
            except NotYet:
                sys.stderr.write(stacks())
                os.killpg(self.pid, signal.SIGKILL)  # or the threads would never end
                raise subprocess.TimeoutExpired(self.args, timeout) from None
        self.wait(timeout)
        for stream in (self.stdout, self.stderr, self._status):
            stream.close()
        return tuple(texts)

    def send_signal(self, number):
        """Send a signal, unless the command has ended."""
        if self.poll() is None:
            os.kill(self.pid, number)

    def terminate(self):
        """Send SIGTERM."""
        self.send_signal(signal.SIGTERM)

    def kill(self):
        """Send SIGKILL."""
        self.send_signal(signal.SIGKILL)


def serve(requests, library=""):
    """Fork a command for each request, until stdin ends; return the request in the command.

    A request for another library than that of this server goes to a fork that imports it and serves, too.
    """
    servers = {}  # library -> socket
    running = {}  # descriptor that is readable at the end of a command -> its pid and its pipe for the status
    while True:
        ready = wait([requests, 0, *running])
        if 0 in ready:
            remove_socket(requests.getsockname())
            os._exit(0)
        for end in running.keys() & ready:
            pid, status = running.pop(end)
            _tell(status, os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]))
            _close([status, end])
        if requests not in ready:
            continue
        request, (*streams, status), _, _ = socket.recv_fds(requests, MAX_REQUEST_BYTES, 4)
        descriptors = (*streams, status, *running, *(other for _, other in running.values()))
        wanted = json.loads(request)[-1].get(LIBRARY, "")
        if wanted != library:
            if wanted not in servers:
                servers[wanted], forwarded = socket.socketpair(type=socket.SOCK_DGRAM)
                if not os.fork():
                    _close(descriptors, requests, *servers.values())
                    _load(wanted)
                    return serve(forwarded, wanted)
                forwarded.close()
            socket.send_fds(servers[wanted], [request], [*streams, status])
            _close([*streams, status])
            continue
        pid = os.fork()
        if not pid:
            os.setsid()
            _tell(status, os.getpid())  # only now: a test may kill the session as soon as it has the number
            for number, descriptor in enumerate(streams):
                os.dup2(descriptor, number)
            _close(descriptors, requests, *servers.values())
            return json.loads(request)
        _close(streams)
        running[watch_process(pid)] = pid, status


def _close(descriptors, *sockets):
    for descriptor in descriptors:
        os.close(descriptor)
    for one in sockets:
        one.close()


def _load(library):
    os.environ["PYTORCH_NVML_BASED_CUDA_CHECK"] = "1"  # a question about GPUs must not start CUDA
    gc.disable()
    with suppress(Exception):  # the command fails at its own import, where its test sees the error
        import_module(library)
    freeze_objects()
    gc.enable()
    use_huge_pages()


def _tell(status, number):
    with suppress(BrokenPipeError):  # the test has ended
        os.write(status, f"{number}\n".encode())


def use_huge_pages():
    """Move the heap to huge pages where Linux can: a fork and its exit then take a third less time."""
    if sys.platform == "linux":
        madvise = ctypes.CDLL(None).madvise
        for area in psutil.Process().memory_maps(grouped=False):
            if area.path in ("[heap]", "[anon]"):
                start = int(area.addr.partition("-")[0], 16)
                madvise(ctypes.c_void_p(start), ctypes.c_size_t(area.size), MADV_COLLAPSE)


def fork_server(path, arguments, descriptors, *, usual=multiprocessing.util.spawnv_passfds):
    """Fork the server of devices instead of starting it anew; the resource tracker is started as usual."""
    code, *further = arguments[arguments.index("-c") + 1 :]
    if "forkserver" not in code:
        return usual(path, arguments, descriptors)
    pid = os.fork()
    if pid:
        return pid
    start = 3
    for descriptor in (*sorted(descriptors), os.sysconf("SC_OPEN_MAX")):
        os.closerange(start, descriptor)
        start = descriptor + 1
    try:
        sys.argv = ["-c", *further]
        exec(code, {})  # noqa: S102  # the code that multiprocessing gives to a new Python
    finally:
        os._exit(0)


def rehearse_once():
    """Do the work of a first run, such as lazy imports and filling caches, or each device would repeat it."""
    from tests.support.rehearsal import experiment_of, rehearse  # after PRELOAD, whose order matters

    has_driver = Path("/dev/nvidiactl").exists() or shutil.which("nvidia-smi")
    if not has_driver:  # with a GPU, a backward pass starts threads that no fork has
        rehearse(experiment_of(rounds=3, resources={"gpus": "none"}))


def build_command_line():
    """Let commands share the parser, which Typer would build from the type hints of all commands again."""
    typer.main.get_command = cache(typer.main.get_command)
    typer.main.get_command(import_module("hearsay.cli.app").app)


def run_script(requester, *arguments):
    """Run a script of `forked_python`, and end it at once; after an uncaught error, Python ends as usual."""
    try:
        forked_python.interpret(watch_process(requester), list(arguments))
    except SystemExit as end:
        if isinstance(end.code, int | None):
            end_script(end.code or 0)
        raise
    end_script(0)


def end_script(code):
    """Wait for threads and call exit handlers as Python does, but unload no modules, which takes seconds.

    Returns if a file is still open for writing, since only the usual shutdown flushes it.
    """
    set_exit_code(code)  # first, so that an exit handler can choose another one
    threading._shutdown()
    atexit._run_exitfuncs()
    if not any(file.fd > 2 and getattr(file, "mode", "w") != "r" for file in psutil.Process().open_files()):
        with suppress(OSError, ValueError):  # a stream is closed: Python decides what that means
            sys.stdout.flush()
            sys.stderr.flush()
            ctypes.PyDLL(None).exit(code)  # `os._exit` would skip what `set_exit_code` registers


def main():
    """Load everything, and turn each fork into a command."""
    for module in PRELOAD:
        import_module(module)
    rehearse_once()
    build_command_line()
    hold.install()
    resource_tracker.ensure_running()  # or each command would start a Python for it
    use_huge_pages()
    program, arguments, folder, environment = serve(socket.socket(fileno=int(sys.argv[1])))
    os.chdir(folder)
    os.environ.clear()
    os.environ.update(environment)
    tempfile.tempdir = None  # chosen during the imports, in another environment
    multiprocessing.util.spawnv_passfds = fork_server
    if program is None:
        run_script(*arguments)
        return
    environment = _environment()  # it may also leave variables out
    os.environ.clear()
    os.environ.update(environment)
    sys.argv = ["hearsay", *arguments]
    code = 0
    try:
        exec(program, {})  # noqa: S102
    except SystemExit as end:
        code = end.code or 0
    sys.stdout.flush()
    os._exit(code)  # unloading torch would take a second


if __name__ == "__main__":
    main()
