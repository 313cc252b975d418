"""How a command ends: with one line and an exit code for its failure, by a signal, or as another program."""

import os
import signal
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, NoReturn

import typer

from protocol.errors import EXIT_BAD_INPUT, EXIT_FAILED, EXIT_SIGNAL, BadInput, HearsayError, Interrupted
from protocol.host.extras import needing_node
from protocol.host.out_of_memory import explaining_out_of_memory
from protocol.host.output import require_output

if TYPE_CHECKING:
    from coordinator.control.interrupt import Interrupt


@contextmanager
def report_errors(*, result_on_stdout: bool = True) -> Iterator[None]:
    """Turn HearsayError, OSError and failed allocations into one line on stderr and an exit code.

    result_on_stdout: whether the result goes to stdout and nowhere else, so that failing to write it is an
    error.
    """
    try:
        with explaining_out_of_memory(), needing_node():
            yield
        if result_on_stdout:
            require_output()
    except (HearsayError, OSError) as error:
        remedy = "; `hearsay doctor` checks this machine" if isinstance(error, OSError) else ""
        sys.stderr.write(f"hearsay: {error}{remedy}\n")
        raise typer.Exit(EXIT_BAD_INPUT if isinstance(error, BadInput) else EXIT_FAILED) from error


@contextmanager
def interruptible() -> Iterator["Interrupt"]:
    """Count the signals that ask for an end. If there was one, exit with its code after the context."""
    from coordinator.control.interrupt import Interrupt

    with Interrupt.caught() as interrupt:
        try:
            yield interrupt
        except Interrupted:
            sys.stderr.write("hearsay: interrupted\n")
    if interrupt.count:
        raise typer.Exit(EXIT_SIGNAL + interrupt.number)


def hand_to_node(*arguments: str) -> NoReturn:
    """Replace this process by one that loads torch, and keeps the terminal. Ctrl-C waits for its modules."""
    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGINT})
    os.execv(sys.executable, [sys.executable, "-P", "-m", "node", *arguments])  # noqa: S606
