"""Heartbeats: long work says that it advances, without knowing who waits for it."""

from collections.abc import Callable
from contextvars import ContextVar

_listener: ContextVar[Callable[[], object] | None] = ContextVar("_listener", default=None)


def report_progress() -> None:
    """Say that a piece of work is done, such as a batch; raises if the device has to stop."""
    if listener := _listener.get():
        listener()


class on_progress:  # noqa: N801  # named as in contextlib; a script enters it in every round
    """A context in which a function is called whenever the work of this thread advances."""

    def __init__(self, listener: Callable[[], object]) -> None:
        self._listener = listener

    def __enter__(self) -> None:
        self._token = _listener.set(self._listener)

    def __exit__(self, *_: object) -> None:
        _listener.reset(self._token)
