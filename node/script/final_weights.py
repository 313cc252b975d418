"""Weights that a script has loaded just before leaving, such as those of its best epoch."""

import torch


class FinalWeights:
    """Keeps such weights through the closing rounds.

    Those rounds continue from the last average. If the loaded weights were sent in each of them, they would
    pull the models of all devices back.
    """

    def __init__(self, x: torch.Tensor, scores: tuple[dict[str, float], dict[str, int]]) -> None:
        self._x = x
        self._weights = x.clone()
        self.scores = scores
        """The result of `Checks.end` for these weights."""
        self._average: torch.Tensor | None = None

    def swap_in_(self) -> None:
        """After an exchange, set its result aside, and put the loaded weights into x."""
        self._average = self._x.clone()
        self._x.copy_(self._weights)

    def swap_out_(self) -> bool:
        """Put the result of the last exchange back into x; return False if none was set aside."""
        if self._average is None:
            return False
        self._x.copy_(self._average)
        self._average = None
        return True

    def survive_exact_average(self) -> bool:
        """Forget the last exchange, and return whether x still has the loaded weights."""
        self._average = None
        return torch.equal(self._weights, self._x)
