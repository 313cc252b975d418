"""The runs on which the laws are checked."""

import pytest

from tests.laws.experiments import SEEDS, runs_of


@pytest.fixture(params=SEEDS)
def runs(request, shell, once, forked_python):
    """Return the runs of each random experiment."""
    return runs_of(request.param, shell, once, forked_python)
