"""Notices SIGTERM in a user's script, whose own handler stays in place.

Python writes the number of each signal that has a handler to a wakeup descriptor, before that handler runs.
Reading it also finds signals for handlers that are installed later, and works while the main thread is
blocked in a library.
"""
# See docs/decisions/scripts.md#preemption

import os
import select
import signal
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import NoReturn

from protocol.host.system import die_of_signal
from protocol.host.threads import start_thread

GRACE_WALL_S = 5.0
"""The time for which a process without a handler of its own may outlive SIGTERM."""
_WAKE = b"\0"
"""Wakes the thread; no signal has this number."""
_watches: list["SigtermWatch"] = []
_forking = threading.local()


class SigtermWatch:
    """Sets an event at SIGTERM. In a script without a handler, it also delays the end of the process.

    `with watch:` encloses code that `before_death` must not interrupt, and that ends once the event is set.

    Args:
        before_death: Is called in the main thread if the script has no handler. The process then ends as it
            would have without this watch, within GRACE_WALL_S.
    """

    def __init__(self, before_death: Callable[[], object]) -> None:
        self.terminated = threading.Event()
        self._before_death = before_death
        self._lock = threading.RLock()
        self._pipe: tuple[int, int] | None = None
        self._thread: threading.Thread | None = None
        self._ends = threading.Event()
        self._is_fatal = False
        self._num_postponements = 0

    def start(self) -> None:
        """Begin to watch; this has no effect outside the main thread."""
        if threading.current_thread() is not threading.main_thread():
            return
        _watches.append(self)
        self._pipe = os.pipe()
        for end in self._pipe:
            os.set_blocking(end, False)
        if (other := signal.set_wakeup_fd(self._pipe[1], warn_on_full_buffer=False)) != -1:
            signal.set_wakeup_fd(other)  # an event loop depends on it
        self._thread = start_thread("SIGTERM", self._watch, self._pipe[0])
        if signal.getsignal(signal.SIGTERM) is signal.SIG_DFL:
            signal.signal(signal.SIGTERM, self._handle)

    def stop(self) -> None:
        """Undo `start`, as far as the calling thread can."""
        if self._pipe is None or self._thread is None or self._is_fatal:
            return
        with suppress(ValueError):  # outside the main thread, the handler stays, and only ends the process
            self._uninstall()
            self._ends.set()
            os.write(self._pipe[1], _WAKE)
            self._thread.join()
            with self._lock:
                for end in self._pipe:
                    os.close(end)
                self._pipe = None

    def has_arrived(self) -> bool:
        """Return whether the signal has arrived, even if the thread has not run since then."""
        with self._lock, suppress(BlockingIOError):
            while self._pipe and not self.terminated.is_set():
                if signal.SIGTERM in os.read(self._pipe[0], 256):
                    self._notice()
        return self.terminated.is_set()

    def __enter__(self) -> None:
        """Postpone the death of the process."""
        self._num_postponements += 1

    def __exit__(self, *_: object) -> None:
        """End the process if that was postponed."""
        self._num_postponements -= 1
        if self._is_fatal and not self._num_postponements:
            self._die()

    def _notice(self) -> None:
        self.terminated.set()
        if self._pipe:
            os.write(self._pipe[1], _WAKE)

    def _watch(self, pipe: int) -> None:
        poller = select.poll()
        poller.register(pipe, select.POLLIN)
        while not (self.has_arrived() or self._ends.is_set()):
            poller.poll()
        if self._is_only_handler() and not self._ends.wait(GRACE_WALL_S):
            die_of_signal(signal.SIGTERM)  # the main thread is blocked, or takes too long to leave

    def _is_only_handler(self) -> bool:
        return signal.getsignal(signal.SIGTERM) == self._handle

    def _handle(self, *_: object) -> None:
        if self._is_fatal or not self._is_only_handler():  # a later handler may call the one before it
            return
        self._is_fatal = True
        self._notice()  # another wakeup descriptor may be in use
        if not self._num_postponements:
            self._die()

    def _die(self) -> NoReturn:
        self._num_postponements += 1
        try:
            self._before_death()
        finally:
            die_of_signal(signal.SIGTERM)

    def _uninstall(self) -> None:
        assert self._pipe is not None
        if (other := signal.set_wakeup_fd(-1)) != self._pipe[1]:
            signal.set_wakeup_fd(other)
        if self._is_only_handler():
            signal.signal(signal.SIGTERM, signal.SIG_DFL)
        _watches.remove(self)


def _before_fork() -> None:
    """Block the signal: a child that is terminated at once would write to its parent's descriptor."""
    _forking.mask = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM}) if _watches else None


def _after_fork() -> None:
    if _forking.mask is not None:
        signal.pthread_sigmask(signal.SIG_SETMASK, _forking.mask)


def _after_fork_in_child() -> None:
    while _watches:
        watch = _watches[-1]
        watch._uninstall()
        watch._pipe = None
    _after_fork()


os.register_at_fork(before=_before_fork, after_in_parent=_after_fork, after_in_child=_after_fork_in_child)
