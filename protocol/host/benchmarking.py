"""The environment variable that tells a device that it is being benchmarked."""

import os
from collections.abc import Iterator
from contextlib import contextmanager

VARIABLE = "HEARSAY_BENCH"


def is_benchmarked() -> bool:
    """Say whether the times of this process matter more than overlapping its work with that of a GPU."""
    return os.environ.get(VARIABLE) == "1"


@contextmanager
def benchmarking() -> Iterator[None]:
    """Mark the devices that this process starts within the context."""
    before = os.environ.get(VARIABLE)
    os.environ[VARIABLE] = "1"
    try:
        yield
    finally:
        if before is None:
            del os.environ[VARIABLE]
        else:
            os.environ[VARIABLE] = before
