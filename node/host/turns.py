"""Cooperative scheduling of the devices of a worker process: one runs at a time, until it has to wait.

Each device is a greenlet of the main thread. So all devices use the same thread-local resources of torch:
one OpenMP team, one cuBLAS workspace, one cache of oneDNN kernels. In a process with a single device, the
functions of this module block as usual.
"""
# See docs/decisions/processes.md#workers

import selectors
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future, wait
from contextlib import contextmanager
from heapq import heappop, heappush
from itertools import count
from time import monotonic, sleep, thread_time
from typing import Any, Protocol, TypeAlias, TypeVarTuple

import zmq
from greenlet import getcurrent, greenlet

Arguments = TypeVarTuple("Arguments")
Watched: TypeAlias = Sequence[tuple[Any, int]]
"""ZeroMQ sockets or file descriptors with their events, as in `zmq.Poller.sockets`."""
LOOK_WALL_S = 0.005
"""Time between two looks at something that has no descriptor."""


class Globals(Protocol):
    """The state of the process that each device needs for itself."""

    def save(self) -> None:
        """Take over the state of the process."""

    def restore(self) -> None:
        """Make this state that of the process."""


class Turn(greenlet):
    """One device of a worker."""

    def __init__(self, run: Callable[[], object], scheduler: "TurnScheduler", own: Globals) -> None:
        super().__init__(run)
        self.own = own
        self.needs_globals = True
        self.has_saved = True
        """Whether `own` has its state, and the process may have that of another device."""
        self.is_called = False
        """Whether another device has ended the current wait."""
        self.cpu_s = 0.0
        """CPU time of its earlier turns."""
        self.wait_number = 0
        """Identifies the current wait; 0 while the device runs or is queued."""
        self.watched: Watched = []
        self.descriptors: list[int] = []
        self.scheduler = scheduler

    def wait(self, watched: Watched, end_s: float) -> None:
        """Let other devices run until a source may be readable, `call` is called, or the time has come."""
        self.scheduler.suspend(self, watched, end_s)
        self._leave()

    def call(self) -> None:
        """End the device's wait, if it waits."""
        self.is_called = True
        self.scheduler.wake(self)

    def step_back(self) -> None:
        """Go to the end of the queue."""
        self.scheduler.queue.append(self)
        self._leave()

    def restore_globals(self) -> None:
        """Give the process this device's state, unless it has it."""
        if self.has_saved:
            self.own.restore()
            self.has_saved = False

    def _leave(self) -> None:
        assert self.parent is not None
        if not self.has_saved:
            self.own.save()
            self.has_saved = True
        self.parent.switch()


class TurnScheduler:
    """Runs functions in turns, first come first served."""

    def __init__(self) -> None:
        self.queue: deque[Turn] = deque()
        """Devices that can run."""
        self.shared: dict[object, Any] = {}
        self.switched_cpu_s = thread_time()
        """CPU time of the thread when the previous turn ended."""
        self._selector = selectors.DefaultSelector()
        self._timers: list[tuple[float, int, Turn]] = []
        self._numbers = count(1)

    def run(self, functions: Sequence[Callable[[], object]], create_globals: Callable[[], Globals]) -> None:
        """Run all functions to their end. An exception of one unwinds the others, and is raised."""
        turns = [Turn(function, self, create_globals()) for function in functions]
        self.queue.extend(turns)
        num_left = len(turns)
        try:
            while num_left:
                for _ in range(len(self.queue)):
                    turn = self.queue.popleft()
                    if turn.needs_globals:
                        turn.restore_globals()
                    turn.switch()
                    before_s, self.switched_cpu_s = self.switched_cpu_s, thread_time()
                    turn.cpu_s += self.switched_cpu_s - before_s
                    if turn.dead:
                        self._watch(turn, [])
                        num_left -= 1
                self._wake_due(blocks=bool(num_left) and not self.queue)
        finally:
            for turn in turns:
                while not turn.dead:  # it may wait again while it closes its sockets
                    turn.throw()
            self._selector.close()

    def suspend(self, turn: Turn, watched: Watched, end_s: float) -> None:
        """Note what a device waits for."""
        if watched != turn.watched:
            self._watch(turn, watched)
        turn.wait_number = next(self._numbers)
        heappush(self._timers, (end_s, turn.wait_number, turn))

    def wake(self, turn: Turn) -> None:
        """Queue a device if it waits."""
        if turn.wait_number:
            turn.wait_number = 0
            self.queue.append(turn)

    def _watch(self, turn: Turn, watched: Watched) -> None:
        """Replace the descriptors of a device. Those of closed sockets may belong to other devices by now."""
        known = self._selector.get_map()
        for descriptor in turn.descriptors:
            if descriptor in known and known[descriptor].data is turn:
                self._selector.unregister(descriptor)
        turn.watched = list(watched)
        turn.descriptors = [one if isinstance(one, int) else one.fileno() for one, _ in watched]
        for descriptor in turn.descriptors:
            if descriptor in known:
                self._selector.unregister(descriptor)
            self._selector.register(descriptor, selectors.EVENT_READ, turn)

    def _wake_due(self, *, blocks: bool) -> None:
        timers = self._timers
        while timers and timers[0][1] != timers[0][2].wait_number:
            heappop(timers)
        for key, _ in self._selector.select(timers[0][0] - monotonic() if blocks else 0):
            self.wake(key.data)
        now_s = monotonic()
        while timers and timers[0][0] <= now_s:
            _, number, turn = heappop(timers)
            if number == turn.wait_number:
                self.wake(turn)


def current_turn() -> Turn | None:
    """Return the running device of a worker; None in a process with one device, and in other threads."""
    running = getcurrent()
    return running if isinstance(running, Turn) else None


def once[*Arguments, SharedT](function: Callable[[*Arguments], SharedT], *arguments: *Arguments) -> SharedT:
    """Call a function whose result is the same for all devices; in a worker, only the first device does."""
    if (turn := current_turn()) is None:
        return function(*arguments)
    shared: dict[object, SharedT] = turn.scheduler.shared
    if function not in shared:
        shared[function] = function(*arguments)
    return shared[function]


def of_worker[SharedT](kind: type[SharedT]) -> SharedT | None:
    """Return the instance of a class that the devices of this worker share; None outside a worker."""
    return once(kind) if current_turn() else None


class Poller(zmq.Poller):
    """A poller for incoming messages that lets the other devices of a worker run while it waits."""

    def poll(self, timeout: int | None = None) -> list[tuple[Any, int]]:
        """Wait for at most so many milliseconds; a call of another device ends the wait, too."""
        if not timeout or (turn := current_turn()) is None:
            return super().poll(timeout)
        end_s, turn.is_called = monotonic() + timeout / 1000, False
        # The descriptor of a ZeroMQ socket only signals changes since the last look at its events.
        while not (ready := super().poll(0)) and monotonic() < end_s:
            turn.wait(self.sockets, end_s)
            if turn.is_called:
                break
        return ready


def pause(wall_s: float) -> None:
    """Sleep while the other devices of a worker run; a call of one of them ends the pause."""
    if turn := current_turn():
        turn.wait([], monotonic() + wall_s)
    else:
        sleep(wall_s)


def has_ended(future: Future[Any], wall_s: float) -> bool:
    """Wait for the work of a thread, at most for so long, while the other devices of a worker run."""
    if current_turn() is None:
        return bool(wait([future], wall_s).done)
    end_s = monotonic() + wall_s
    while not future.done() and monotonic() < end_s:
        pause(LOOK_WALL_S)
    return future.done()


def pass_turn() -> float:
    """Let the other devices of a worker run; return for how long they did [s].

    Devices call this between the phases of a round. They then take each phase one after the other, while its
    code is in the CPU's caches.
    """
    if (turn := current_turn()) is None:
        return 0.0
    left_s = monotonic()
    turn.step_back()
    return monotonic() - left_s


@contextmanager
def without_globals() -> Iterator[None]:
    """In a worker, swap the global state at most once in this context, whose code must not use it."""
    turn = current_turn()
    assert turn is not None
    turn.needs_globals = False
    try:
        yield
    finally:
        turn.needs_globals = True
        turn.restore_globals()


def device_time() -> float:
    """Return the CPU time of this thread, without the turns of other devices [s]."""
    turn = current_turn()
    return thread_time() + (turn.cpu_s - turn.scheduler.switched_cpu_s if turn else 0.0)
