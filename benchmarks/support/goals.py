"""Measured values beside their goals and beside another checkout, in lines that `make bench` collects."""

import sys
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from math import exp, isfinite, isnan, log, sqrt
from statistics import fmean, stdev
from typing import NoReturn, TypeAlias

from scipy.special import stdtrit

MISSED = "MISSED "
"""The start of a line for a goal that is not met. It does not fail `make bench`."""
REGRESSED = "REGRESSED "
"""The start of a line for a value that is worse than in the other checkout."""
FAILED = "FAILED "
"""The start of a line for a value that could not be measured, or that shows a wrong result."""
FAULTS = (MISSED, REGRESSED, FAILED)
TIME_TOLERANCE = 1.05
CONFIDENCE = 0.995
"""It is one-sided, and so high because a run compares more than ten times."""


@dataclass(frozen=True)
class Goal:
    """A measured value, and the largest one that meets the goal; with at_least the smallest."""

    name: str
    measured: float
    limit: float
    at_least: bool = False
    is_required: bool = False
    """Whether a miss means a wrong result, and not just a slow one."""

    @property
    def is_met(self) -> bool:
        """Whether the value meets the goal; NaN does not."""
        return self.measured >= self.limit if self.at_least else self.measured <= self.limit

    def __str__(self) -> str:
        fault = FAILED if self.is_required or isnan(self.measured) else MISSED
        verdict = "met".ljust(len(MISSED)) if self.is_met else fault
        side = "at least" if self.at_least else "at most"
        return f"{verdict}{self.name}: {self.measured:.4g} (goal: {side} {self.limit:g})"


@dataclass(frozen=True)
class Count:
    """A figure that hardly depends on the machine's load, in this checkout and in another one."""

    name: str
    measured: float
    beside: float
    tolerance: float
    """The largest ratio that is no regression."""
    slack: float = 0.0
    """An amount that is allowed on top, for figures near zero."""

    @property
    def is_met(self) -> bool:
        """Whether both figures were measured, and this one is not too much larger."""
        return self.measured <= self._limit

    @property
    def _limit(self) -> float:
        return self.tolerance * self.beside + self.slack

    def __str__(self) -> str:
        fault = REGRESSED if isfinite(self.measured + self.beside) else FAILED
        verdict = "held".ljust(len(MISSED)) if self.is_met else fault
        ratio = f", {self.measured / self.beside:.3f} times" if self.beside else ""
        figures = f"{self.measured:.6g} beside {self.beside:.6g}{ratio}"
        return f"{verdict}{self.name}: {figures} (at most {self._limit:.6g})"


@dataclass(frozen=True)
class TimeRatio:
    """The times of this checkout divided by those of another one, from two or more interleaved repeats."""

    name: str
    ratios: Sequence[float]

    @property
    def is_met(self) -> bool:
        """Whether the noise of the repeats can explain all that lies above the tolerance."""
        mean, noise = self._estimate()
        return mean / noise <= TIME_TOLERANCE

    def _estimate(self) -> tuple[float, float]:
        """Return the geometric mean, and the factor down to its lower confidence bound by Student's t."""
        logs = [log(ratio) for ratio in self.ratios]
        margin = stdtrit(len(logs) - 1, CONFIDENCE) * stdev(logs) / sqrt(len(logs))
        return exp(fmean(logs)), exp(margin)

    def __str__(self) -> str:
        mean, noise = self._estimate()
        verdict = "held".ljust(len(MISSED)) if self.is_met else REGRESSED
        limit = f"at most {TIME_TOLERANCE * noise:.3g} with the noise of {len(self.ratios)} repeats"
        return f"{verdict}{self.name}: {mean:.3f} times the other checkout's ({limit})"


Result: TypeAlias = Goal | Count | TimeRatio


def judge(goals: Iterable[Result], *, as_json: bool = False) -> NoReturn:
    """Print each result; exit with 1 if one is not met, else with 0. as_json: stdout has a JSON object."""
    goals = list(goals)
    print(*goals, sep="\n", file=sys.stderr if as_json else sys.stdout)
    sys.exit(0 if all(goal.is_met for goal in goals) else 1)
