"""When devices write checkpoints; without sockets and without a clock."""

from dataclasses import dataclass
from math import ceil

from coordinator.control.member import OutgoingMessage
from coordinator.control.members import Members
from protocol.experiment.experiment import Experiment
from protocol.experiment.workers import worker_size
from protocol.wire.messages.from_coordinator import CheckpointEvery
from protocol.wire.messages.from_device import Report

FIRST_WALL_S = 10.0
"""A run that is shorter writes no checkpoints, unless the experiment asks for them."""
MAX_SHARE = 0.02
"""Share of a run's time that checkpoints may take."""


@dataclass
class CheckpointSchedule:
    """Sets the interval of checkpoints."""

    is_automatic: bool
    every: int = 0
    """Rounds between two checkpoints; 0: not known yet."""
    worker_size: int = 1
    """Devices that write their checkpoints one after the other."""

    @classmethod
    def of(cls, experiment: Experiment) -> "CheckpointSchedule":
        """Return the schedule with which a run begins."""
        every = experiment.checkpoint_every
        return cls(every == "auto", 0 if every == "auto" else every, worker_size(experiment))

    def announce(
        self, report: Report, members: Members, *, run_wall_s: float, first_round: int
    ) -> list[OutgoingMessage]:
        """Tell all devices how often to write checkpoints, once that is known or has changed."""
        rounds = report.round + 1
        if self.is_automatic and not self.every and run_wall_s >= FIRST_WALL_S:
            # A sleeping client reports its rounds late, which would make them look long.
            rounds = max(rounds, *(member.rounds for member in members))
        every = self.receive(report, run_wall_s=run_wall_s, rounds=rounds - first_round)
        return members.to_active(CheckpointEvery(rounds=every)) if every else []

    def receive(self, report: Report, *, run_wall_s: float, rounds: int) -> int:
        """Adapt the checkpoint interval to a device's report; return the new interval, or 0 if unchanged."""
        return self.adapt(report.stages_wall_s.checkpoint, run_wall_s=run_wall_s, rounds=rounds)

    def adapt(self, checkpoint_wall_s: float, *, run_wall_s: float, rounds: int) -> int:
        """Lengthen the checkpoint interval if checkpoints are too slow; return it, or 0 if unchanged.

        An interval is only ever doubled, so that all rounds with checkpoints still are common to all devices.
        run_wall_s: seconds since the first round. rounds: rounds done since then.
        """
        took_s = self.worker_size * checkpoint_wall_s
        if not self.is_automatic or run_wall_s < FIRST_WALL_S:
            return 0
        round_wall_s, before = run_wall_s / max(rounds, 1), self.every
        self.every = self.every or ceil(FIRST_WALL_S / round_wall_s)
        while took_s > MAX_SHARE * self.every * round_wall_s:
            self.every *= 2
        return self.every if self.every != before else 0
