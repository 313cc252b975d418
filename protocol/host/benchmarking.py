"""The environment variable that tells a device that it is being benchmarked."""

import os
from collections.abc import Iterator
from contextlib import contextmanager

VARIABLE = "HEARSAY_BENCH"
_OWN_WORK = "own"


def is_benchmarked() -> bool:
    """Say whether the times of this process matter more than overlapping its work with that of a GPU."""
    return os.environ.get(VARIABLE) in ("1", _OWN_WORK)


def times_own_work() -> bool:
    """Return whether this device's benchmark counts time queued for a CPU core as waiting, not as work."""
    return os.environ.get(VARIABLE) == _OWN_WORK


@contextmanager
def benchmarking(*, own_work: bool = False) -> Iterator[None]:
    """Tell the device processes started in this context that they are being benchmarked.

    With `own_work`, they count time queued for a CPU core as waiting, not as work.
    """
    before = os.environ.get(VARIABLE)
    os.environ[VARIABLE] = _OWN_WORK if own_work else "1"
    try:
        yield
    finally:
        if before is None:
            del os.environ[VARIABLE]
        else:
            os.environ[VARIABLE] = before
