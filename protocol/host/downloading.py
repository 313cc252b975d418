"""Keeps timeouts from ending a download, which only its own limit for a silent server may do."""

from collections.abc import Callable

from protocol.host.progress import report_progress
from protocol.host.threads import start_thread

FETCHES = "HEARSAY_FETCHES"
"""Environment variable with which a launcher lets a device download its data set."""
REPORT_WALL_S = 0.1


def wait_for_download[T](download: Callable[[], T]) -> T:
    """Call a function in another thread, and report progress until it returns or raises.

    The progress bars of libraries cannot do this. They advance only after a chunk, which may take minutes,
    in threads of their own, and not at all while another process downloads the same file.
    """
    results: list[T] = []
    errors: list[Exception] = []

    def call() -> None:
        try:
            results.append(download())
        except Exception as error:  # noqa: BLE001  # the calling thread raises it again
            errors.append(error)

    thread = start_thread("download", call)  # unlike the thread of an executor, it does not delay an exit
    thread.join(REPORT_WALL_S)
    while thread.is_alive():
        report_progress()
        thread.join(REPORT_WALL_S)
    if errors:
        raise errors.pop()
    return results[0]
