"""Running mean of a value that a device reports in its rounds."""

from dataclasses import dataclass


@dataclass(frozen=True)
class ValueTotals:
    """The number and the sum of some values."""

    count: int = 0
    total: float = 0.0

    @classmethod
    def of(cls, value: float) -> "ValueTotals":
        """Return the totals of one value."""
        return cls(1, value)

    def __add__(self, other: "ValueTotals") -> "ValueTotals":
        """Return the totals of the values of both."""
        return ValueTotals(self.count + other.count, self.total + other.total)

    @property
    def mean(self) -> float:
        """The mean; there must be a value."""
        return self.total / self.count
