"""Verdicts: a confidence interval within a claimed range, outside of it, or across its limit."""

from math import inf, nan

import numpy as np
import pytest

from hearsay.papers.verdicts import Case, judge, judge_count

# Mean 1, standard deviation 0.1, four values: Student's 3.182 for three degrees of freedom, so +- 0.159.
AROUND_ONE = (0.9, 1.1, 1.0 - 0.1 / 2**0.5, 1.0 + 0.1 / 2**0.5)


@pytest.mark.parametrize(
    ("low", "high", "outcome"),
    [
        (-inf, 1.2, "supported"),
        (-inf, 1.1, "inconclusive"),
        (-inf, 0.9, "inconclusive"),
        (-inf, 0.8, "contradicted"),
        (0.8, inf, "supported"),
        (0.9, inf, "inconclusive"),
        (1.1, inf, "inconclusive"),
        (1.2, inf, "contradicted"),
        (0.8, 1.2, "supported"),
        (0.9, 1.2, "inconclusive"),
        (1.2, 1.4, "contradicted"),
    ],
)
def test_interval_against_a_range(low, high, outcome):
    assert judge("claim", [Case("", AROUND_ONE, low, high)]).outcome == outcome


def test_student_interval_of_one_case():
    half_width = 3.182 * np.std(AROUND_ONE, ddof=1) / 2
    assert judge("", [Case("", AROUND_ONE, high=1 + half_width + 0.001)]).outcome == "supported"
    assert judge("", [Case("", AROUND_ONE, high=1 + half_width - 0.001)]).outcome == "inconclusive"


def test_bonferroni_correction():
    half_width = 3.182 * np.std(AROUND_ONE, ddof=1) / 2
    case = Case("", AROUND_ONE, high=1 + half_width + 0.001)
    assert judge("", [case]).outcome == "supported"
    assert judge("", [case, case]).outcome == "inconclusive"


def test_claim_of_several_cases():
    good, open_, bad = (Case(str(high), AROUND_ONE, high=high) for high in (2.0, 1.0, 0.1))
    assert judge("", [good, good]).outcome == "supported"
    assert judge("", [good, open_]).outcome == "inconclusive"
    assert judge("", [good, open_, bad]).outcome == "contradicted"
    assert judge("", [good, Case("none", ()), bad]).outcome == "contradicted"


def test_finding_names_the_decisive_case():
    near, far = Case("near", AROUND_ONE, high=2), Case("far", AROUND_ONE, high=9)
    found = judge("", [far, near])
    assert found.finding.startswith("near: 1.00 ± ")
    assert "claimed at most 2 (n = 4); the worst of 2 cases" in found.finding
    worse = Case("worse", AROUND_ONE, low=7)
    assert judge("", [near, Case("bad", AROUND_ONE, low=5), worse]).finding.startswith("worse: ")


@pytest.mark.parametrize(
    ("values", "why"),
    [
        ((), "no finished run"),
        ((1.0,), "one run, but an interval needs two"),
        ((1.0, nan), "not finite"),
        ((1.0, inf), "not finite"),
    ],
)
def test_values_without_an_interval(values, why):
    found = judge("claim", [Case("here", values, high=0.0)])
    assert found.outcome == "inconclusive"
    assert found.finding.startswith("here: ")
    assert why in found.finding
    assert judge("claim", []).outcome == "inconclusive"


def test_equal_values():
    assert judge("", [Case("", (2.0, 2.0), high=2.0)]).outcome == "supported"
    assert judge("", [Case("", (2.0, 2.0), high=1.9)]).outcome == "contradicted"


def test_verdict_on_counts():
    assert judge_count("never", [0, 0, 0], noun="fault").outcome == "supported"
    assert judge_count("never", [0, 2, 1], noun="fault").outcome == "contradicted"
    assert judge_count("never", [0, 2, 1], noun="fault").finding == "3 faults in 3 runs"
    assert judge_count("never", [], noun="fault").outcome == "inconclusive"
