"""Background threads, whose death ends the process: it would wait for their work for ever."""

import os
import sys
import traceback
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from threading import Thread, current_thread

from protocol.errors import EXIT_FAILED
from protocol.host.out_of_memory import explain_out_of_memory


def start_thread[*Arguments](
    name: str, target: Callable[[*Arguments], None], *arguments: *Arguments
) -> Thread:
    """Call a function in a new thread; an exception in it ends the process."""
    thread = Thread(target=exit_on_error()(target), args=arguments, name=name, daemon=True)
    thread.start()
    return thread


@contextmanager
def exit_on_error(*expected: type[Exception]) -> Iterator[None]:
    """End the process with the reason at any exception but the expected ones; also a decorator."""
    try:
        yield
    except expected:
        raise
    except BaseException as error:  # noqa: BLE001
        try:
            if not (reason := explain_out_of_memory(error)):
                traceback.print_exc()
                reason = f"{type(error).__name__}: {error}"
            sys.stderr.write(f"hearsay: the thread '{current_thread().name}' failed: {reason}\n")
            sys.stderr.flush()
        finally:
            os._exit(EXIT_FAILED)  # no exception reaches a main thread that waits in a library
