"""Energy and time that devices and plans reserve for coming exchanges, so that no budget is exceeded.

The cost of an exchange depends on the channel. The reserve has worst-case energy for this exchange and the
next, so that a device need not leave before either of them. Later exchanges count with their expected energy.
"""

from dataclasses import dataclass

from protocol.experiment.sections.aggregation import Aggregation
from protocol.theory.caps import Budget


@dataclass(frozen=True, kw_only=True)
class ChargedExchange:
    """Cost of one exchange for a device, idling included."""

    max_energy_j: float
    """Worst case: joules at the slowest rate with all retransmissions."""
    expected_j: float
    """Expected joules, from the plan or from past exchanges."""
    expected_air_s: float
    """Expected simulated seconds, waiting included."""

    def reserve(self, number: int) -> Budget:
        """Return the reserve for this number of consecutive exchanges."""
        worst_case = min(number, 2)
        return Budget(
            energy_j=worst_case * self.max_energy_j + (number - worst_case) * self.expected_j,
            air_s=number * self.expected_air_s,
        )

    @property
    def reserve_margin_j(self) -> float:
        """Joules beyond the expected cost that local steps must leave, or the last rounds would be cut."""
        return 2 * max(self.max_energy_j - self.expected_j, 0.0)


def starts_epoch(aggregation: Aggregation, round_: int) -> bool:
    """Return whether a new schedule is due before this round."""
    return aggregation.is_scheduled and round_ % aggregation.epoch_rounds == 0


def num_reserved_exchanges(aggregation: Aggregation, round_: int, *, num_rounds: int) -> int:
    """Return how many exchanges a device must be able to pay for to take part in this round.

    That is one exchange, or all of the epoch if a new schedule is due before this round.
    """
    begins = starts_epoch(aggregation, round_)
    return num_committed_exchanges(aggregation, round_, num_rounds=num_rounds) if begins else 1


def num_committed_exchanges(aggregation: Aggregation, round_: int, *, num_rounds: int) -> int:
    """Return in how many exchanges, from this round to the end of its epoch, others depend on a device.

    A device that leaves earlier breaks the tree or ring of all others.
    """
    if not aggregation.is_scheduled:
        return 1
    return min(aggregation.epoch_rounds - round_ % aggregation.epoch_rounds, num_rounds - round_)
