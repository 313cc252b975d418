"""Running mean of a value that a device reports in its rounds."""

from dataclasses import dataclass
from math import sqrt


@dataclass(frozen=True)
class ValueTotals:
    """The number of some values, their sum, and the sum of their squares."""

    count: int = 0
    total: float = 0.0
    squares: float = 0.0

    @classmethod
    def of(cls, value: float) -> "ValueTotals":
        """Return the totals of one value."""
        return cls(1, value, value * value)

    def __add__(self, other: "ValueTotals") -> "ValueTotals":
        """Return the totals of the values of both."""
        return ValueTotals(self.count + other.count, self.total + other.total, self.squares + other.squares)

    @property
    def mean(self) -> float:
        """The mean; there must be a value."""
        return self.total / self.count

    @property
    def standard_error(self) -> float:
        """The standard error of the mean; there must be two values."""
        return sqrt(max(self.squares / self.count - self.mean**2, 0.0) / (self.count - 1))
