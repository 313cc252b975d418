"""How a process ended, in words."""

import signal

UNKNOWN_EXIT = 255
"""Exit code that multiprocessing returns if the fork server died before the process."""


def how_it_ended(exit_code: int) -> str:
    """Describe an exit code; a negative one is the number of a signal."""
    if exit_code == UNKNOWN_EXIT:
        return "exit code unknown, since the fork server was killed"
    return f"killed by {signal.Signals(-exit_code).name}" if exit_code < 0 else f"exit code {exit_code}"
