"""The boundary of the simulation: all functions of the system that a simulated process gets substitutes for.

A substitute takes the place of a function wherever the source has imported it. It acts only in simulated
threads, so that the test itself and its plugins keep the real system.
"""

import errno
import fcntl
import gc
import os
import secrets
import selectors
import signal
import socket
import subprocess
import sys
import threading
import time
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager, nullcontext
from functools import cache, lru_cache, partial
from importlib.metadata import version
from pathlib import Path
from tempfile import TemporaryDirectory
from types import SimpleNamespace

import pytest
import zmq
from zmq.utils import z85

import node.process  # noqa: F401  # the source imports it late, and only loaded modules get substitutes
from coordinator.results.folder.run_folder import git_revision, new_run_id
from node.host.addresses import look_up, own_address
from node.workloads.data.datasets import forget_data
from protocol.host.network.addresses import is_local
from protocol.host.network.connections import borrowed, protected, require_keys
from protocol.host.storage.files import atomic_file, flush
from protocol.host.storage.run_files import folder_id
from protocol.host.storage.user_folders import state_folder
from protocol.host.system import batch_scheduling, network_namespace, return_free_memory, tcp_state
from protocol.host.threads import start_thread
from tests.simulation.kernel import Thread, World, running
from tests.simulation.sockets import Closing, Context, Pipe, poll, public_key

PACKAGES = ("node", "coordinator", "protocol", "hearsay")
MEMORY = Path("/dev/shm")  # noqa: S108
EPOCH_S = 1_800_000_000
WRITE_S = 0.002
"""Writing a file takes so long; a kill meanwhile leaves its draft."""
_write, _open, _flock = os.write, Path.open, fcntl.flock


def process():
    return running.thread.process


def nothing(*_):
    pass


class Lock:
    """A lock between simulated threads."""

    def __init__(self):
        self._is_held = False

    def acquire(self, blocking=True):
        is_free = running.thread.wait(lambda: not self._is_held, None if blocking else 0)
        self._is_held = True
        return is_free

    def release(self, *_):
        self._is_held = False

    __enter__, __exit__ = acquire, release


class Observer(Thread):
    """A thread that only watches. It draws no random numbers, so a seed gives the same run without it."""

    def wake_in(self, delay_s):
        self.process.after(delay_s, self._wake, self._wait_number)

    join = nothing


def _start_thread(name, target, *arguments):
    return (Observer if name == "status" else Thread)(process(), partial(target, *arguments))


class Executor(Closing):
    """A pool with one thread."""

    def __init__(self, *_, **__):
        self._last = None

    def submit(self, function, *arguments):
        future, before = Future(), self._last

        def work():
            if before:
                before.join()
            try:
                future.set_result(function(*arguments))
            except Exception as error:  # noqa: BLE001  # the future raises it
                future.set_exception(error)

        self._last = Thread(process(), work)
        return future

    def close(self):
        if self._last:
            self._last.join()

    shutdown = close


class Selector(selectors.SelectSelector):
    """A selector for simulated descriptors."""

    def select(self, timeout=None):
        keys = self.get_map()
        ready = poll([(one, 1) for one in keys], None if timeout is None else max(0.0, 1000 * timeout))
        return [(keys[one], events) for one, events in ready]


def _require_space():
    if process().host.is_full:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))


@contextmanager
def _atomic_file(file, *, flushed=False):
    with atomic_file(file, flushed=flushed) as draft:
        _require_space()
        yield draft
        running.thread.sleep(WRITE_S)


def _open_path(path, mode="r", *arguments, **options):
    if mode[0] != "r":
        _require_space()
    return _open(path, mode, *arguments, **options)


def _lock_file(descriptor, operation):
    while True:
        try:
            _flock(descriptor, operation | fcntl.LOCK_NB)
            break
        except BlockingIOError:
            if operation & fcntl.LOCK_NB:
                raise
            running.thread.sleep(0.01)
    process().world.lock_owners[descriptor] = process()


def _protected(server, max_unread_bytes, keys=None, *, num_peers=1, is_remote=False):
    server.set(zmq.HANDSHAKE_IVL, 6000 if is_remote else 2000)
    server.keys = keys
    if keys:
        require_keys(server, keys.own)
    return nullcontext()


def _random_bytes(size):
    return process().world.random.randbytes(size)


def _key_pair():
    secret = _random_bytes(32)
    return z85.encode(public_key(secret)), z85.encode(secret)


def _set_handler(number, handler):
    before, process().handlers[number] = signal.getsignal(number), handler
    return before


def _exit(code):
    process().exit(code)
    running.thread.wait(bool)


def _refuse(*_, **__):
    raise AssertionError("a simulated process has asked for a real socket, thread or process")


def _choose(real, substitute):
    def call(*arguments, **options):
        return (substitute if running.thread else real)(*arguments, **options)

    return call


IMPORTED = {
    time.monotonic: lambda: running.thread.clock(),
    time.perf_counter: lambda: running.thread.clock(),
    time.time: lambda: EPOCH_S + running.thread.clock(),
    time.time_ns: lambda: EPOCH_S * 10**9 + round(running.thread.clock() * 1e9),
    time.thread_time: lambda: running.thread.cpu_s,
    time.sleep: lambda duration_s: running.thread.sleep(duration_s),
    threading: SimpleNamespace(**vars(threading) | {"Lock": _choose(threading.Lock, Lock)}),
    threading.get_ident: lambda: id(running.thread),
    start_thread: _start_thread,
    ThreadPoolExecutor: Executor,
    protected: _protected,
    borrowed: lambda descriptor: nullcontext(process().world.descriptors[descriptor]),
    tcp_state: lambda end: end.state(),
    look_up: lambda host: (socket.AF_INET, (host, 1)),
    own_address: lambda host: host if is_local(host) else process().host.address,
    network_namespace: lambda: process().host.address,
    atomic_file: _atomic_file,
    flush: nothing,
    folder_id: lambda folder: "here" * Path(folder).is_relative_to(process().host.disk),
    state_folder: lambda: process().host.disk / "state",
    new_run_id: lambda experiment: f"{experiment.name}-{secrets.token_hex(2)}",
    git_revision: lambda: "unknown",
    version: cache(version),
    batch_scheduling: nullcontext,
    return_free_memory: nothing,
}
"""Substitutes for what modules of the source have under a name of their own."""
ATTRIBUTES = {
    (zmq, "Context"): Context,
    (zmq, "curve_keypair"): _key_pair,
    (zmq.Poller, "poll"): lambda poller, timeout=None: poll(poller.sockets, timeout),
    (selectors, "DefaultSelector"): Selector,
    (socket, "socketpair"): lambda: (Pipe(),) * 2,
    (socket, "gethostname"): lambda: process().host.address,
    (threading.Event, "wait"): lambda event, timeout=None: running.thread.wait(event.is_set, timeout),
    (secrets, "token_bytes"): _random_bytes,
    (signal, "signal"): _set_handler,
    (signal, "getsignal"): lambda number: process().handlers.get(number, signal.SIG_DFL),
    (os, "getpid"): lambda: process().pid,
    (os, "kill"): lambda pid, number: process().world.processes[pid].signal(number),
    (os, "_exit"): _exit,
    (os, "write"): lambda descriptor, data: _require_space() or _write(descriptor, data),
    (Path, "open"): _open_path,
    (fcntl, "flock"): _lock_file,
    (gc, "freeze"): nothing,
    (socket.socket, "__init__"): _refuse,
    (subprocess.Popen, "__init__"): _refuse,
    (threading.Thread, "start"): _refuse,
    (os, "fork"): _refuse,
}
"""Substitutes for what the source reaches through a module or a class."""


@lru_cache(8)
def _find_names(originals, _num_modules):
    wanted = set(map(id, originals))
    modules = [module for name, module in list(sys.modules.items()) if name.partition(".")[0] in PACKAGES]
    return [(one, name, value) for one in modules for name, value in vars(one).items() if id(value) in wanted]


@contextmanager
def simulation(seed, extra=None):
    """Yield a new world; extra: more substitutes, with keys as in IMPORTED or ATTRIBUTES."""
    substitutes = IMPORTED | ATTRIBUTES | (extra or {})
    with (
        TemporaryDirectory(prefix="hearsay-", dir=MEMORY if os.access(MEMORY, os.W_OK) else None) as folder,
        pytest.MonkeyPatch.context() as patch,
    ):
        for module, name, real in _find_names(tuple(substitutes), len(sys.modules)):
            new = substitutes[real]
            patch.setattr(module, name, _choose(real, new) if callable(new) else new)
        for key, new in substitutes.items():
            if isinstance(key, tuple):
                patch.setattr(*key, _choose(getattr(*key), new))
        patch.setattr(sys, "excepthook", sys.excepthook)  # scripts set it
        patch.delattr(sys, "last_value", raising=False)
        forget_data()  # opening data reads the clock, so those of an earlier plan would change this one
        world = World(seed, Path(folder).resolve())
        try:
            yield world
        finally:
            world.close()
            forget_data()
