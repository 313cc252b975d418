"""Large numbers that are close together, which float32 can only tell apart after they are centred."""

from collections.abc import Sequence
from math import sqrt
from typing import Annotated

from pydantic import Field, FiniteFloat

from protocol.data.record import Record

MAX_OFFSET_DEVIATIONS = 10_000
"""Distance of a mean from 0, in standard deviations, at which a step of float32 is a thousandth of one."""
MAX_WHOLE_FLOAT32 = 2**24
"""Above it, float32 rounds whole numbers, such as the seconds of Unix times."""
FLOAT64_NOISE = 2**-48
"""Relative differences up to this come from arithmetic, as that of 0.1 + 0.2 and 0.3."""


class Moments(Record):
    """Mean and spread of some numbers."""

    mean: FiniteFloat
    squares: Annotated[FiniteFloat, Field(ge=0)]
    """Sum of squared distances from the mean."""
    is_withheld: bool = False
    """Whether these are placeholders, because the true mean and variance describe too few rows to send."""


WITHHELD = Moments(mean=0, squares=0, is_withheld=True)


def is_narrow(mean: float, deviation: float) -> bool:
    """Return whether float32 resolves the standard deviation of some numbers into under 1,000 steps."""
    return abs(mean) > MAX_OFFSET_DEVIATIONS * deviation


def needs_float64(mean: float, deviation: float) -> bool:
    """Return whether a column must be centred before it is rounded to float32."""
    return is_narrow(mean, deviation) or abs(mean) > max(MAX_WHOLE_FLOAT32, 10 * deviation)


def pooled(parts: Sequence[tuple[int, Moments]]) -> tuple[float, float]:
    """Combine the (count, moments) pairs of several groups into one mean and standard deviation.

    Means are taken relative to the first group, so that equal numbers have a deviation of exactly 0.
    Groups whose moments are withheld for privacy are skipped. If no group remains, both results are 0.
    """
    if not (parts := [(size, one) for size, one in parts if not one.is_withheld]):
        return 0, 0
    number, first = sum(size for size, _ in parts), parts[0][1].mean
    shift = sum(size * (one.mean - first) for size, one in parts) / number
    squares = sum(one.squares + size * (one.mean - first - shift) ** 2 for size, one in parts)
    deviation = sqrt(squares / number)
    return first + shift, deviation if deviation > FLOAT64_NOISE * abs(first) else 0
