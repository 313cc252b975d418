"""The choice of the model with which a device ends its run."""

from collections.abc import Callable
from contextlib import AbstractContextManager
from dataclasses import dataclass

from node.aggregation.collective.final_average import FinalAverage
from node.learning.training import HeadStart
from node.rounds.averager import Averager
from node.validation.best_round import BestRound


@dataclass(kw_only=True)
class FinalModel:
    """Leaves the final model in x after the last round, which early stopping may bring forward.

    By default, that is the model of the last round. With validation it is that of the best round, and with a
    final average the exact mean of all devices.
    """

    averager: Averager
    exchanging: Callable[[], AbstractContextManager[None]]
    """Returns the context in which the device exchanges messages with others, as in `Agent`."""
    head_start: HeadStart | None = None
    best_round: BestRound | None = None
    final_average: FinalAverage | None = None

    def begin(self, rounds_done: int) -> None:
        """Validate the model with which the rounds begin, if the experiment has validation."""
        if self.best_round:
            self.best_round.begin(rounds_done)

    def end_round(self, round_: int) -> None:
        """Validate the model every `validation.every_rounds`; after the last round, set the final model."""
        planner = self.averager.planner
        stop_reason = self._validate(round_)
        if stop_reason or planner.is_last(round_):
            self._choose_()
        if stop_reason:  # only now, since a device with a reason counts as finished if it is stopped
            planner.leave_reason = stop_reason

    def _validate(self, round_: int) -> str:
        """Compare the model with the best one so far on the validation set, if this round has a validation.

        Returns why all devices stop early, or an empty string if they continue.
        """
        if self.best_round and (change := self.best_round.validate(round_ + 1)) is not None:
            with self.exchanging():
                return self.best_round.agree(round_ + 1, change)
        return ""

    def _choose_(self) -> None:
        """Return to the best round and average exactly, as far as the experiment asks for these."""
        if self.head_start:
            self.head_start.trained = None  # a run that is extended must not continue these steps
        if self.best_round:
            self.best_round.restore_()
        if self.final_average:
            with self.exchanging():
                self.final_average.average_()
            self.averager.watch.lap("wait")
