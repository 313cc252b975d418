"""Means and confidence intervals: by hand, against scipy, and their coverage."""

from math import isnan, sqrt

import numpy as np
import pytest
from scipy import stats

from hearsay.sweeps.points.intervals import Estimate, estimate, interval_text


def test_estimates_by_hand():
    # 1, 2, 3: mean 2, s = 1, and Student's table has 4.303 for 95 % and 2 degrees of freedom.
    found = estimate([1.0, 2.0, 3.0])
    assert (found.mean, found.n) == (2.0, 3)
    assert found.half_width == pytest.approx(4.303 / sqrt(3), rel=1e-3)
    # Two values: s = |a - b| / sqrt(2), and 12.706 for one degree of freedom.
    assert estimate([0.0, 2.0]).half_width == pytest.approx(12.706, rel=1e-4)


@pytest.mark.parametrize("confidence", [0.9, 0.95, 0.99])
def test_estimates_against_scipy(confidence):
    rng = np.random.default_rng(4)
    for n in (2, 3, 5, 30):
        values = rng.normal(7, 3, n)
        found = estimate(values.tolist(), confidence=confidence)
        low, high = stats.t.interval(confidence, n - 1, values.mean(), stats.sem(values))
        assert found.mean - found.half_width == pytest.approx(low, rel=1e-12)
        assert found.mean + found.half_width == pytest.approx(high, rel=1e-12)
        assert found.n == n


def test_coverage_of_intervals():
    rng = np.random.default_rng(5)
    num_trials = 4000
    held = 0
    for values in rng.normal(1.5, 2.0, (num_trials, 3)).tolist():
        found = estimate(values)
        held += abs(found.mean - 1.5) <= found.half_width
    # Binomial count: its 99 % interval is 2.58 standard deviations.
    assert abs(held - 0.95 * num_trials) < 2.58 * sqrt(num_trials * 0.95 * 0.05)


def test_fewer_than_two_values():
    assert estimate([0.25]) == Estimate(0.25, None, 1)
    assert estimate([]) is None


def test_equal_values():
    assert estimate([2.5] * 4) == Estimate(2.5, 0.0, 4)


@pytest.mark.parametrize("broken", [float("nan"), float("inf"), -float("inf")])
def test_non_finite_values(broken):
    found = estimate([1.0, broken])
    assert isnan(found.mean)
    assert isnan(found.half_width)
    assert found.n == 2
    alone = estimate([broken])
    assert isnan(alone.mean)
    assert alone.half_width is None


def test_digits_of_an_interval():
    """Two significant digits of the half width decide."""
    for mean, half_width, text in (
        (0.7894, 0.17, "0.79 ± 0.17"),
        (0.7894, 0.0996, "0.79 ± 0.10"),
        (0.12, 1.3, "0.1 ± 1.3"),
        (123456.0, 1234.0, "123500 ± 1200"),
        (3.2e-7, 4e-8, "(3.20 ± 0.40)e-7"),
        (0.0, 0.0, "0 ± 0"),
        (0.12345, 1e-17, "0.123 ± 0"),  # equal except for rounding
        (0.12345, None, "0.123"),
        (float("nan"), float("nan"), "not finite"),
    ):
        assert interval_text(Estimate(mean, half_width, 5)) == str(Estimate(mean, half_width, 5)) == text
    assert interval_text(None) == "-"
    assert interval_text(Estimate(0.12345, None, 1), ".4f") == "0.1235"
