"""Mean of a few repetitions with its confidence interval, by Student's t.

Legend: n values with mean m and sample standard deviation s, drawn independently from a normal distribution.
m +- t s / sqrt(n) covers the mean of the distribution with the given confidence. t is the quantile of
Student's t at (1 + confidence) / 2, with n - 1 degrees of freedom (Student, "The probable error of a mean",
Biometrika 6, 1908).
"""

from collections.abc import Collection
from dataclasses import dataclass
from math import floor, fsum, isfinite, log10, nan, sqrt

import scipy  # it loads its modules on first use

CONFIDENCE = 0.95
ROUNDING = 1e-9
"""Share of the mean below which an interval is only the rounding error of equal numbers."""
PLAIN = (1e-3, 1e6)
"""Range of numbers that are written without a power of ten."""


@dataclass(frozen=True)
class Estimate:
    """A mean with its confidence interval, which prints as `0.79 ± 0.17`."""

    mean: float
    """The mean of the values."""
    half_width: float | None
    """Half the width of the interval; `None` for a single value."""
    n: int
    """The number of values."""

    def __format__(self, form: str) -> str:
        return interval_text(self, form or ".3g")

    def __str__(self) -> str:
        """Return the text of a table, as in 0.79 ± 0.17."""
        return format(self)


def estimate(values: Collection[float], *, confidence: float = CONFIDENCE) -> Estimate | None:
    """Return the mean of some values with its confidence interval, by Student's t-distribution.

    Args:
        values: Independent measurements, such as the scores of several seeds.
        confidence: The confidence level of the interval.

    Returns:
        The estimate, or `None` if there are no values. Its mean is NaN if a value is not finite.
    """
    n = len(values)
    if n == 0:
        return None
    if not all(isfinite(value) for value in values):
        return Estimate(nan, nan if n > 1 else None, n)
    mean = fsum(values) / n
    if n == 1:
        return Estimate(mean, None, n)
    std = sqrt(fsum((value - mean) ** 2 for value in values) / (n - 1))
    t = float(scipy.special.stdtrit(n - 1, (1 + confidence) / 2))
    return Estimate(mean, t * std / sqrt(n), n)


def interval_text(found: Estimate | None, form: str = ".3g") -> str:
    """Write a mean with its interval, both down to the second significant digit of the half width.

    form: number format of a mean without an interval.
    """
    if found is None:
        return "-"
    mean, half = found.mean, found.half_width
    if not isfinite(mean):
        return "not finite"
    if half is None:
        return f"{mean:{form}}"
    if half <= ROUNDING * abs(mean):
        return f"{mean:{form}} ± 0"
    largest = max(abs(mean), half)
    power = 0 if PLAIN[0] <= largest < PLAIN[1] else floor(log10(largest))
    mean, half = mean / 10.0**power, half / 10.0**power
    digits = 1 - int(f"{half:.1e}".partition("e")[2])
    text = " ± ".join(f"{round(value, digits):.{max(digits, 0)}f}" for value in (mean, half))
    return f"({text})e{power}" if power else text
