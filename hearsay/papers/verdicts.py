"""Verdicts on claims: whether the interval of a measured mean lies within the claimed range."""

from collections.abc import Sequence
from dataclasses import dataclass
from math import inf, isfinite
from typing import Literal, NamedTuple, TypeAlias

import hearsay
from protocol.wording import count

ERROR = 0.05
"""Probability that a verdict is wrong by chance."""
LEAST_GAIN = 0.001
"""Above 0, so that equal results do not count as a gain."""
Outcome: TypeAlias = Literal["supported", "contradicted", "inconclusive"]


@dataclass(frozen=True)
class Verdict:
    """One claim, its outcome, and the numbers behind it as text."""

    claim: str
    outcome: Outcome
    finding: str


@dataclass(frozen=True)
class Case:
    """One case in which a claim is tested: values over seeds, and the claimed range of their mean."""

    label: str
    values: Sequence[float]
    low: float = -inf
    high: float = inf


class _Found(NamedTuple):
    outcome: Outcome
    excess: float
    """Distance of the mean from its range, in half widths of its interval; negative inside the range."""
    finding: str


def judge(claim: str, cases: Sequence[Case], *, num_claims: int = 1) -> Verdict:
    """Test whether the mean of every case is in its range.

    The claim is supported if all intervals lie in their ranges, and contradicted if one lies outside.
    With m cases each interval has a confidence of 1 - 0.05 / m, so that all hold together with 95 %
    (Bonferroni). The finding names the case that is nearest to an end of its range, or furthest beyond.

    num_claims: the number of claims whose verdicts must hold together, which multiplies m.
    """
    if not cases:
        return Verdict(claim, "inconclusive", "nothing was measured")
    confidence = 1 - ERROR / (len(cases) * num_claims)
    found = [_judge_case(case, confidence) for case in cases]
    outcomes = {one.outcome for one in found}
    worst = max(found, key=lambda one: one.excess)
    outcome: Outcome = "supported" if outcomes == {"supported"} else "inconclusive"
    if "contradicted" in outcomes:
        outcome = "contradicted"
        worst = max((one for one in found if one.outcome == outcome), key=lambda one: one.excess)
    return Verdict(
        claim, outcome, worst.finding + (f"; the worst of {len(cases)} cases" if len(cases) > 1 else "")
    )


def judge_count(claim: str, found: Sequence[int], *, noun: str) -> Verdict:
    """Test a claim that something never happens, from the number of times that it did in each run."""
    if not found:
        return Verdict(claim, "inconclusive", "no run was finished")
    outcome: Outcome = "contradicted" if sum(found) else "supported"
    return Verdict(claim, outcome, f"{count(sum(found), noun)} in {count(len(found), 'run')}")


def _judge_case(case: Case, confidence: float) -> _Found:
    label = f"{case.label}: " if case.label else ""
    mean = hearsay.estimate(case.values, confidence=confidence)
    if mean is None or mean.half_width is None:
        what = "no finished run" if mean is None else "one run, but an interval needs two"
        return _Found("inconclusive", inf, f"{label}{what}")
    if not isfinite(mean.mean):
        return _Found("inconclusive", inf, f"{label}a value is not finite")
    width = mean.half_width
    out = max(case.low - mean.mean, mean.mean - case.high)
    outcome: Outcome = (
        "supported" if out + width <= 0 else "contradicted" if out - width > 0 else "inconclusive"
    )
    finding = f"{label}{mean}, claimed {_range(case)} (n = {mean.n})"
    return _Found(outcome, out / width if width else out * inf if out else 0.0, finding)


def _range(case: Case) -> str:
    if case.low == -inf:
        return f"at most {case.high:.3g}"
    if case.high == inf:
        return f"at least {case.low:.3g}"
    return f"{case.low:.3g} to {case.high:.3g}"
