"""How a command fails: one line on stderr, and an exit code for the kind of failure."""

import sys
from collections.abc import Iterator
from contextlib import contextmanager

import typer

from protocol.errors import EXIT_BAD_INPUT, EXIT_FAILED, BadInput, HearsayError
from protocol.host.extras import needing_node
from protocol.host.out_of_memory import explaining_out_of_memory
from protocol.host.output import require_output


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
