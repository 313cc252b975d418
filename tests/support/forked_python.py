"""A `python` that is forked from the preloaded process, for programs that `hearsay launch` or torchrun start.

A new Python needs about six seconds to import torch. This program only passes its arguments, environment and
streams to the preloaded process, forwards signals to the fork, and ends as the fork does. It takes a file,
`-m` or `-c`. Tests of imports, of start-up or of process identities need a new Python.
"""

import json
import os
import runpy
import signal
import socket
import sys
import threading
from contextlib import suppress
from pathlib import Path
from select import select

FORWARDED_SIGNALS = (signal.SIGHUP, signal.SIGINT, signal.SIGTERM)


def write_program(folder, address):
    """Write the program `python` into a folder and return its path; address: that of `Commands`."""
    program = folder / "python"
    program.write_text(f'#!/bin/sh\nexec "{sys.executable}" -I -S "{__file__}" "{address}" "$@"\n')
    program.chmod(0o755)
    return program


def request_fork(address, arguments):
    """Let a fork do the work of this process, and return its exit code."""
    reading, writing = os.pipe()
    request = json.dumps([None, [os.getpid(), *arguments], str(Path.cwd()), dict(os.environ)])
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as server:
        server.connect(address)
        socket.send_fds(server, [request.encode()], [0, 1, 2, writing])
    os.close(writing)
    with os.fdopen(reading) as status:
        pid = int(status.readline())
        for number in FORWARDED_SIGNALS:
            signal.signal(number, lambda number, _: signal_group(pid, number))
        code = int(status.readline())
    signal_group(pid, signal.SIGKILL)  # the fork has its own session, so the parent cannot end its children
    return code


def signal_group(pid, number):
    with suppress(ProcessLookupError):
        os.killpg(pid, number)


def end_with(sentinel):
    """Kill this fork and its children once the requesting process has been killed."""
    select([sentinel], [], [])
    os.killpg(0, signal.SIGKILL)


def interpret(sentinel, arguments):
    """Do in the fork what `python` does with these arguments; sentinel: that of the requesting process."""
    threading.Thread(target=end_with, args=[sentinel], daemon=True).start()
    # Each new Python has its own random numbers. The requesting process must not import these libraries.
    sys.modules["torch"].seed()
    sys.modules["numpy"].random.seed()
    has_safe_path = arguments[0] == "-P"
    if arguments[0] in ("-u", "-P"):  # as torchrun and containers pass them
        arguments = arguments[1:]
    sys.stdout.reconfigure(line_buffering=True)
    first, *rest = arguments
    folder = Path.cwd() if first in ("-c", "-m") else Path(first).resolve().parent
    sys.path[:0] = filter(None, os.environ.get("PYTHONPATH", "").split(os.pathsep))
    if not has_safe_path:
        sys.path.insert(0, str(folder))
    if first == "-c":
        sys.argv = [first, *rest[1:]]
        exec(rest[0], {"__name__": "__main__"})  # noqa: S102
    elif first == "-m":
        sys.argv = rest
        runpy.run_module(rest[0], run_name="__main__", alter_sys=True)
    else:
        sys.argv = arguments
        runpy.run_path(first, run_name="__main__")


def main():
    code = request_fork(sys.argv[1], sys.argv[2:])
    if code < 0:
        if -code != signal.SIGKILL:
            signal.signal(-code, signal.SIG_DFL)
        os.kill(os.getpid(), -code)
    sys.exit(code)


if __name__ == "__main__":
    main()
