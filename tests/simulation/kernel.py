"""Hosts, processes and threads on a simulated clock. One thread runs at a time, until it waits."""

import fcntl
import signal
import sys
import traceback
from collections import Counter
from contextlib import suppress
from heapq import heappop, heappush
from io import StringIO
from itertools import count
from math import inf
from random import Random
from threading import local

import torch
from greenlet import GreenletExit, getcurrent, greenlet

FIRST_PID = 5_000_000
"""Above the limit of Linux, so that no real process is ever meant."""
READING_S = 1e-6
"""Reading the clock takes so long; no two readings are equal."""
WAKING_S = 2e-4
"""Mean time until a thread that can run does."""
MAX_READINGS = 500_000
"""A thread that reads the clock so often without a wait is in an endless loop."""


class Hang(AssertionError):
    """The simulation has not reached its goal in time."""


class _Running(local):
    thread = None


running = _Running()
"""`running.thread` is the simulated thread; None in the test itself, and in other real threads."""


class World:
    """The clock, the queue of events, and the hosts."""

    def __init__(self, seed, folder):
        self.random = Random(seed)  # noqa: S311
        self.folder = folder
        self.now_s = 0.0
        self.hosts = {}
        self.processes = {}
        self.lines = []
        """Time, name and text of all output and faults."""
        self.descriptors = {}
        """Simulated files by their number. Those that can be polled have `is_readable`."""
        self.lock_owners = {}
        self.on_cut = []
        self.is_over = False
        self.numbers = count(1)
        self._events = []
        self._cuts = Counter()

    def host(self, address):
        if address not in self.hosts:
            self.hosts[address] = Host(self, address)
        return self.hosts[address]

    def after(self, delay_s, action, *arguments):
        if delay_s < inf:
            heappush(self._events, (self.now_s + delay_s, next(self.numbers), action, arguments))

    def run(self, until, limit_s=300.0):
        """Advance until a condition holds; raises Hang with the stacks of all threads."""
        events, end_s = self._events, self.now_s + limit_s
        while not until():
            if not events or events[0][0] > end_s:
                stacks = [t.stack for p in self.processes.values() if p.is_alive for t in p.threads]
                raise Hang(f"the run has not ended within {limit_s:g} s\n" + "".join(stacks))
            at_s, _, action, arguments = heappop(events)
            self.now_s = max(self.now_s, at_s)
            action(*arguments)

    def run_for(self, duration_s):
        due = []
        self.after(duration_s, due.append, True)
        self.run(lambda: due, duration_s + 1)

    def call(self, host, function):
        """Return the result of a function that runs as a process."""
        results = []
        process = host.spawn("command", lambda: results.append(function()))
        self.run(lambda: not process.is_alive)
        assert results, process.output
        return results[0]

    def cut(self, one, other):
        """Drop all packets between two hosts, until as many calls of `heal`."""
        self._cuts[frozenset((one, other))] += 1
        for notice in self.on_cut:
            notice()

    def heal(self, one, other):
        self._cuts[frozenset((one, other))] -= 1

    def connects(self, one, other):
        return one.is_on and other.is_on and not self._cuts.get(frozenset((one, other)))

    def new_descriptor(self, file):
        number = 2**20 + len(self.descriptors)
        self.descriptors[number] = file
        return number

    def note(self, name, text):
        self.lines.append((self.now_s, name, text))

    @property
    def transcript(self):
        return "\n".join(f"{at_s:9.4f}  {name}: {text}" for at_s, name, text in self.lines)

    def close(self):
        """Unwind the threads of all processes, which closes their real files."""
        self.is_over = True
        for process in list(self.processes.values()):
            for thread in list(process.threads):
                thread.unwind()


class Host:
    """A machine with an address and a disk."""

    def __init__(self, world, address):
        self.world, self.address = world, address
        self.disk = world.folder / address
        self.disk.mkdir()
        self.is_on = True
        self.is_full = False
        """Whether writes fail."""
        self.has_proxy_error = self.has_wrong_mtu = False
        self.listeners = {}
        self.ports = count(40_000)

    def spawn(self, name, program):
        """Start a process, and the host if it is off; the program returns the exit code."""
        self.is_on = True
        return Process(self, name, program)

    def power_off(self):
        """End all processes without closing their connections."""
        self.is_on = False
        for process in list(self.world.processes.values()):
            if process.host is self:
                process.kill()
        for notice in self.world.on_cut:
            notice()


class _Output(StringIO):
    def __init__(self, process):
        super().__init__()
        self._process = process

    def write(self, text):
        if self._process.world.is_over:
            return len(text)
        if text.strip():
            self._process.world.note(self._process.name, text.rstrip())
        return super().write(text)


class Process:
    """Threads that are paused and killed together. A killed one runs no `finally` block during the run."""

    def __init__(self, host, name, program):
        self.host, self.world, self.name = host, host.world, name
        self.pid = FIRST_PID + len(self.world.processes)
        self.world.processes[self.pid] = self
        self.exit_code = None
        self.is_alive = True
        self.is_paused = False
        self.stream = _Output(self)
        self.handlers = {}
        self.on_exit = []
        self.threads = []
        self._deferred = []
        self.world.note(name, f"[starts as {self.pid}]")
        Thread(self, lambda: self.exit(program() or 0))

    @property
    def output(self):
        return self.stream.getvalue()

    def exit(self, code):
        if not self.is_alive or self.world.is_over:
            return
        self.exit_code, self.is_alive = int(code), False
        self.world.note(self.name, f"[exit code {self.exit_code}]")
        for descriptor, owner in self.world.lock_owners.items():
            if owner is self:
                with suppress(OSError):  # it has closed the file
                    fcntl.flock(descriptor, fcntl.LOCK_UN)
        for action in self.on_exit:
            action()
        for process in self.world.processes.values():
            process.notify()

    def kill(self):
        self.signal(signal.SIGKILL)

    def signal(self, number):
        handler = self.handlers.get(number, signal.SIG_DFL)
        if handler is signal.SIG_DFL:
            self.exit(-number)
            if running.thread and running.thread.process is self:
                running.thread.sleep(inf)
        elif handler is not signal.SIG_IGN:
            Thread(self, lambda: self._handle(handler, number))

    def _handle(self, handler, number):
        try:
            handler(number, None)
        except KeyboardInterrupt as error:  # Python raises it in the main thread
            self.threads[0].interruption = error
            self.threads[0].wake_in(0.0)

    def pause(self):
        self.is_paused = True

    def resume(self):
        self.is_paused = False
        deferred, self._deferred = self._deferred, []
        for action, arguments in deferred:
            self.perform(action, *arguments)

    def perform(self, action, *arguments):
        """Do work of this process: now, after its pause, or never if it is dead."""
        if self.is_paused:
            self._deferred.append((action, arguments))
        elif self.is_alive:
            action(*arguments)

    def after(self, delay_s, action, *arguments):
        self.world.after(delay_s, self.perform, action, *arguments)

    def notify(self):
        """Wake the threads whose condition holds."""
        for thread in self.threads:
            if thread.condition and thread.condition():
                thread.condition = None
                thread.wake_in(0.0)


class Thread:
    """A greenlet. An exception in it ends its process."""

    def __init__(self, process, target):
        self.process, self.world = process, process.world
        self.condition = None
        self.interruption = None
        self.cpu_s = 0.0
        self.num_readings = 0
        self._target = target
        self._greenlet = self._scheduler = None
        self._wait_number = 0
        self._has_gradients = True
        process.threads.append(self)
        self.wake_in(0.0)

    def clock(self):
        self.num_readings += 1
        if self.num_readings == MAX_READINGS:
            raise Hang("an endless loop without a wait")
        self.world.now_s += READING_S
        return self.world.now_s

    def wait(self, condition, timeout_s=None):
        """Return the value of a condition once it is true, or after the timeout."""
        end_s = inf if timeout_s is None else self.world.now_s + timeout_s
        while not (value := condition()) and self.world.now_s < end_s:
            self.condition = condition
            self.sleep(end_s - self.world.now_s)
        return value

    def sleep(self, duration_s):
        if self.world.is_over:
            raise GreenletExit
        self.wake_in(duration_s)
        self._greenlet = getcurrent()  # a worker has greenlets of its own
        self._scheduler.switch()
        if error := self.interruption:
            self.interruption = None
            raise error

    def compute(self, duration_s):
        self.sleep(duration_s)
        self.cpu_s += duration_s

    def is_alive(self):
        return self in self.process.threads

    def join(self, timeout=None):
        running.thread.wait(lambda: not self.is_alive(), timeout)

    def wake_in(self, delay_s):
        delay_s += 2 * WAKING_S * self.world.random.random()
        self.process.after(delay_s, self._wake, self._wait_number)

    def unwind(self):
        if self._greenlet:
            self._enter(self._greenlet.throw)

    @property
    def stack(self):
        frames = traceback.format_stack(self._greenlet.gr_frame, 10) if self._greenlet else []
        return f"{self.process.name}:\n" + "".join(one for one in frames if "/simulation/" not in one)

    def _wake(self, wait_number):
        if wait_number == self._wait_number:
            self._wait_number += 1
            self.condition, self.num_readings = None, 0
            if self._greenlet is None:
                self._greenlet = greenlet(self._run)
            self._enter(self._greenlet.switch)
            if len(self.process.threads) > 1 or not self.is_alive():
                self.process.notify()

    def _enter(self, switch):
        streams, self._scheduler = (sys.stdout, sys.stderr), getcurrent()
        running.thread, sys.stdout, sys.stderr = self, self.process.stream, self.process.stream
        if not self._has_gradients:  # the mode belongs to the real thread
            torch.set_grad_enabled(False)
        try:
            switch()
        finally:
            running.thread, (sys.stdout, sys.stderr) = None, streams
            self._has_gradients = torch.is_grad_enabled()
            if not self._has_gradients:
                torch.set_grad_enabled(True)

    def _run(self):
        try:
            self._target()
        except SystemExit as error:
            self.process.exit(error.code or 0)
        except Exception:  # noqa: BLE001  # as the interpreter does
            if not self.world.is_over:
                sys.stderr.write(traceback.format_exc())
                self.process.exit(1)
        finally:
            self.process.threads.remove(self)
