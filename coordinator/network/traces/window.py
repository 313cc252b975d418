"""The seconds of a trace that the rounds of a run cover."""

from dataclasses import dataclass, replace

from coordinator.network.traces.text.values import SECOND_US
from protocol.errors import BadInput
from protocol.experiment.base.limits import MAX_ROUNDS
from protocol.experiment.sections.trace import Trace


@dataclass(frozen=True)
class Window:
    """Round r covers the times from start_us + r round_us on, counted from the beginning of the trace."""

    start_us: int
    round_us: int
    num_rounds: int
    is_open: bool = False
    """Whether the loops of scripts end the run, so that it may be longer than the trace."""

    @classmethod
    def of(cls, trace: Trace, planned_rounds: int | None) -> "Window":
        """Return the window of a run."""
        start_us, round_us = round(trace.start_s * SECOND_US), round(trace.round_s * SECOND_US)
        return cls(start_us, round_us, planned_rounds or MAX_ROUNDS, is_open=planned_rounds is None)

    def round_at(self, time_us: int) -> int:
        """Return the round that covers a time; it is negative before the start."""
        return (time_us - self.start_us) // self.round_us

    def within(self, last_us: int) -> "Window":
        """Return an open window with only the rounds that begin within a trace, and any other as it is."""
        number = min(max(self.round_at(last_us) + 1, 1), self.num_rounds)
        return replace(self, num_rounds=number) if self.is_open else self

    def check(self, last_us: int, source: str) -> None:
        """Raise BadInput if a round begins after the last moment of a trace."""
        lasts = f"{source}: lasts {_seconds(last_us)} s"
        if self.start_us > last_us:
            raise BadInput(f"{lasts}, and trace.start_s = {_seconds(self.start_us)}; set it below that")
        left_us = last_us - self.start_us
        if (self.num_rounds - 1) * self.round_us > left_us:
            fitting_us = left_us // self.num_rounds
            fitting_us -= fitting_us % 10 ** max(len(str(fitting_us)) - 3, 3)
            shorter = f", or trace.round_s = {_seconds(fitting_us)}" if fitting_us else ""
            raise BadInput(
                f"{lasts}, too short for {self.num_rounds} rounds of {_seconds(self.round_us)} s from second "
                f"{_seconds(self.start_us)} on; set rounds = {left_us // self.round_us + 1}{shorter}"
            )


def _seconds(time_us: int) -> str:
    return f"{time_us / SECOND_US:.3f}".rstrip("0").removesuffix(".")
