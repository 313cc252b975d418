"""Measured delivery ratios of a link, round by round."""

from bisect import bisect_right

import numpy as np
from pydantic import BaseModel, ConfigDict, NonNegativeInt


class Delivery(BaseModel):
    """Share of the packets that a directed link delivers: each ratio holds from its round to the next one."""

    model_config = ConfigDict(frozen=True, extra="forbid")

    rounds: tuple[NonNegativeInt, ...]
    """In ascending order, from 0."""
    ratios: tuple[float, ...]

    def ratio(self, round_: int) -> float:
        """Return the ratio in a round."""
        return self.ratios[bisect_right(self.rounds, round_) - 1]

    def mean(self, num_rounds: int) -> float:
        """Return the mean ratio of a run in which the last ratio begins."""
        return min(float(np.dot(self.ratios, np.diff([*self.rounds, num_rounds]))) / num_rounds, 1.0)
