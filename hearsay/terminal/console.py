"""Consoles for the tables and progress displays of commands."""

from contextlib import suppress
from functools import partial

from rich.console import Console

from protocol.host.output import open_live_terminal

MIN_COLUMNS = 20
"""Least width for the layout of a table; a narrower terminal cuts its lines off."""

plain_console = partial(Console, markup=False, emoji=False)
"""A console that shows text as it is: names of users may contain `[unit]` or `:x:`."""


def open_console(*, stderr: bool = False) -> Console:
    """Return a console for stdout or stderr, as wide as the terminal.

    FORCE_COLOR does not make a file a terminal: a live display would overwrite a log.
    """
    console = plain_console(stderr=stderr)
    if console.is_terminal and not console.file.isatty():
        console = plain_console(stderr=stderr, force_terminal=False)
    return _wide_enough(console)


def nonblocking_console(console: Console) -> Console:
    """Return a console for live displays, whose writes never wait for the terminal."""
    if console.is_terminal:
        with suppress(OSError, ValueError):  # no descriptor, or a terminal that cannot be reopened
            return _wide_enough(plain_console(file=open_live_terminal(console.file), force_terminal=True))
    return console


def _wide_enough(console: Console) -> Console:
    if console.width < MIN_COLUMNS:
        console.width = MIN_COLUMNS
    return console
