"""The decisions of a site that has lost all neighbours: a state machine without sockets or a clock."""

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field

from protocol.experiment.experiment import Experiment
from protocol.experiment.outages import is_planned, long_outage_rounds


@dataclass
class Outage:
    """The rounds since a device last received a neighbour's frame; the caller counts the time."""

    experiment: Experiment
    device: int
    num_rounds: int = 0
    """Rounds without any frame, unless a simulated cause explains them."""
    first_round: int = 0
    waited_s: float = 0.0
    has_given_up: bool = False
    _missing_since: dict[int, int] = field(default_factory=dict)
    _num_unmixed: int = 0
    """Rounds without an exchange just before those without any frame."""

    def add_round(
        self, round_: int, missing: Mapping[int, str], left: Collection[int], discarded: Collection[int] = ()
    ) -> None:
        """Add a round. missing: `LinkReport.missing` by neighbour. left: those that announced their end.

        discarded: those whose frames were of another correction epoch. They end a wait, but are no exchange.
        """
        self.first_round = self.first_round if self._missing_since or self._num_unmixed else round_
        if heard := {one for one, reason in missing.items() if reason in ("", "air")}:
            self._num_unmixed = self._num_unmixed + self.num_rounds + 1 if heard <= {*discarded} else 0
            self.num_rounds, self.waited_s, self.has_given_up, self._missing_since = 0, 0.0, False, {}
            return
        self._missing_since = dict.fromkeys(missing, round_) | self._missing_since
        out_of_budget = left if self.experiment.budget.limited else ()
        self.num_rounds += any(not (one in out_of_budget or self._is_planned(one)) for one in missing)

    def lost(self, reachable: Mapping[int, bool]) -> list[int]:
        """Return the neighbours that are lost for a real cause; none unless all are lost.

        reachable: whether each neighbour counts as alive, and its link has a route.
        """
        # A deadline asks not to wait for stragglers, so a missing frame alone shows no loss.
        has_deadline = self.experiment.runtime.round_deadline_wall_s < float("inf")
        silent = () if has_deadline else self._missing_since
        if not self.num_rounds or any(is_up and one not in silent for one, is_up in reachable.items()):
            return []
        return [one for one in reachable if not self._is_planned(one)]

    def waits_for(self, lost: Collection[int], finished: Collection[int]) -> list[int]:
        """Return the lost neighbours that are still worth waiting for; if none is, give up."""
        has_time = self.waited_s < self.experiment.runtime.outage_wall_s
        awaited = [one for one in lost if has_time and one not in finished]
        self.has_given_up = not awaited
        return awaited

    @property
    def is_cut_off(self) -> bool:
        """Whether the site has stopped waiting for lost neighbours because `outage_wall_s` has passed."""
        return self.has_given_up and self.waited_s >= self.experiment.runtime.outage_wall_s

    def alone_after(self, rounds_done: int) -> int | None:
        """At the device's end, return the rounds up to its last exchange; None if near the run's end."""
        planned = None if self.experiment.budget.limited else self.experiment.planned_rounds
        total = planned or rounds_done
        num_missed = self._num_unmixed + self.num_rounds + (total - rounds_done) * (self.num_rounds > 0)
        is_long = num_missed >= min(long_outage_rounds(total), total)
        return self.first_round if num_missed and is_long else None

    def _is_planned(self, neighbour: int) -> bool:
        since = self._missing_since.get(neighbour)
        return since is not None and is_planned(self.experiment, self.device, neighbour, since)
