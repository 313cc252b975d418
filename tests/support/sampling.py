"""Samples of a test's cases for CI, whose time is limited; `make test-release` runs the other cases."""

import pytest


def sampled(cases, *, in_ci):
    """Return the cases for `parametrize`, with the marker `release` on those that are not in `in_ci`."""
    assert set(in_ci) <= set(cases)
    return [pytest.param(case, marks=[] if case in in_ci else [pytest.mark.release]) for case in cases]
