"""Lines for the user on stderr; a device also reports its warnings to the run."""

import sys
from contextvars import ContextVar
from functools import cache

MAX_WARNINGS = 12
"""Warnings in one message of a device."""
MAX_WARNING_CHARACTERS = 1000
LONG_WAIT = "has been waiting for"
"""Marks the lines that `hearsay launch` shows of every device."""

_program = ["node"]
_unreported = ContextVar[tuple[str, ...]]("unreported", default=())
"""Each device of a worker is a greenlet, and so has its own value."""


def name_program(name: str) -> None:
    """Set the name with which `say` begins its lines: that of the command which the user has typed."""
    _program[0] = name


def say(line: str) -> None:
    """Write a line of a device to stderr."""
    sys.stderr.write(f"{_program[0]}: {line}\n")


def warn(line: str) -> None:
    """Write a warning of a device to stderr, and keep it for its next report; call it in the device's thread.

    Leave out the device's number and the round, so that the summary can merge equal warnings.
    """
    from protocol.host.status import own_status  # a script that runs alone loads no pydantic

    say(f"warning: {line}")
    own_status().note("last_warning", line)
    _unreported.set((*_unreported.get(), line[:MAX_WARNING_CHARACTERS].encode(errors="replace").decode()))


def keep_warnings(lines: tuple[str, ...]) -> None:
    """Keep warnings for the next report that another thread of this device has written and taken."""
    _unreported.set((*_unreported.get(), *lines))


def take_warnings() -> tuple[str, ...]:
    """Return the warnings for the next message of this device."""
    if lines := _unreported.get():
        lines = tuple(dict.fromkeys(lines))
        _unreported.set(lines[MAX_WARNINGS:])
    return lines[:MAX_WARNINGS]


@cache
def note(line: str) -> None:
    """Write a line about input that is accepted nevertheless, once: a sweep reads its file for each point."""
    sys.stderr.write(f"hearsay: {line}\n")
