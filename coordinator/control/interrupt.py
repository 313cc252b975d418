"""Signals that ask a run to end, counted instead of raised, so that they interrupt no operation."""

import signal
from collections.abc import Iterator
from contextlib import contextmanager
from math import inf
from threading import current_thread, main_thread
from time import monotonic

AGAIN_WALL_S = 1.0
"""A Ctrl-C this soon after the first signal is the same request: `timeout` signals a process, then its group,
which a busy machine can take long for."""


class Interrupt:
    """How often the user asked for an end: the first time ends the run in order, the second at once.

    Only Ctrl-C counts twice. A closing terminal, `timeout` and service managers send several signals for a
    single end.
    """

    def __init__(self) -> None:
        self.count = 0
        self.number = signal.SIGINT
        self._first_s = inf

    @property
    def grace_wall_s(self) -> float:
        """Additional time that devices get to end; a user who interrupts does not want to wait."""
        return 0.0

    @classmethod
    @contextmanager
    def caught(cls) -> "Iterator[Interrupt]":
        """Catch Ctrl-C, SIGTERM and SIGHUP inside the context; the last two not if the caller ignores them.

        An inner context shares the count of an outer one. Otherwise nothing is caught in another thread than
        the main one, which alone gets signals.
        """
        outer: object = getattr(signal.getsignal(signal.SIGINT), "__self__", None)
        if isinstance(outer, cls):
            yield outer
            return
        interrupt = cls()
        numbers = []
        if current_thread() is main_thread():
            ends = (signal.SIGTERM, signal.SIGHUP)
            numbers = [signal.SIGINT, *(n for n in ends if signal.getsignal(n) is not signal.SIG_IGN)]
        before = {number: signal.signal(number, interrupt._handle) for number in numbers}
        try:
            yield interrupt
        finally:
            for number, handler in before.items():
                signal.signal(number, handler)

    def _handle(self, number: int, _frame: object) -> None:
        if not self.count:
            self.number, self._first_s, self.count = signal.Signals(number), monotonic(), 1
        elif number == signal.SIGINT and monotonic() - self._first_s > AGAIN_WALL_S:
            self.count += 1
