"""Fixtures of whole runs."""

from itertools import count

import pytest


@pytest.fixture
def simulated(small, tmp_path):
    """Return a function that runs the small experiment, or another file, in the simulator."""
    from tests.support.simulated import run_simulated  # only here, or the workers would start seconds later

    numbers = count()

    def run(*settings, faults=(), file=small):
        return run_simulated(file, settings, faults, tmp_path / f"simulated-{next(numbers)}")

    return run
