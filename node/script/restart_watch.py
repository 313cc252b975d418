"""Refuses a resumed script that would begin its loop again, and warns if its schedule has begun again."""

from collections.abc import Sequence

from torch.optim import Optimizer

from node.host.checkpoint import State
from protocol.errors import BadInput
from protocol.host.notes import warn


class RestartWatch:
    """Compares the beginning of a script with what an earlier process of the device has stored."""

    def __init__(self, optimisers: Sequence[Optimizer] = ()) -> None:
        self._optimisers = optimisers
        self._first_rates: list[float] | None = None
        """The learning rates of the run's first step."""
        self._earlier_rates: list[float] | None = None
        self._refusal = ""
        """Why the script must not step; empty once it knows where to continue."""
        self._averaged_at: int | None = None
        self._epoch_rounds = 0
        """The rounds between the last two calls of `peer.average`, which may end rounds early."""
        self._has_left_first_rates = False
        self._is_cyclic = False
        """Whether the schedule itself has returned to the first rates."""
        self.has_stepped = False

    def state_dict(self) -> State:
        """Return what a later process compares."""
        rates = None if self._is_cyclic else self._rates()
        return {"first_rates": self._first_rates, "rates": rates, "epoch_rounds": self._epoch_rounds}

    def load_state_dict(self, state: State) -> None:
        """Take such a state; files of release 0.8 have an empty one."""
        self._first_rates = state.get("first_rates")
        self._earlier_rates = state.get("rates")
        self._epoch_rounds = state.get("epoch_rounds", 0)

    def expect_position(self, rounds: int, local_steps: int, *, has_own_checkpoints: bool) -> None:
        """Note that all devices continue after so many rounds, which the script has to skip."""
        if has_own_checkpoints:
            remedy = "load the checkpoint that it has saved, including `peer.load_state_dict(state)`"
        elif self._epoch_rounds:
            remedy = (
                "write the loop that calls peer.average() as "
                f"`for epoch in range(peer.round // {self._epoch_rounds}, num_epochs):`"
            )
        else:
            remedy = (
                f"write it as `for step in range(peer.round * {local_steps}, num_steps):` or "
                f"`for epoch in range(peer.round * {local_steps} // len(loader), num_epochs):`"
            )
        self._refusal = (
            f"the run has {rounds} rounds, and the script would repeat their steps, since it has neither "
            f"read peer.round nor loaded a checkpoint; {remedy}, advance any scheduler as far, and resume "
            "again. peer.epochs continues only the runs that have begun with it"
        )

    def require_position(self) -> None:
        """Raise BadInput if the script is about to repeat the steps from before the resume."""
        if self._refusal:
            raise BadInput(self._refusal)

    def note_position(self) -> None:
        """Note that the script knows where to continue."""
        self._refusal = ""

    def note_checkpoint(self) -> None:
        """Note that the script has chosen its round, which may be so early that it has the first rates."""
        self.note_position()
        self._earlier_rates = None

    def before_first_step(self) -> None:
        """Check the position and the rates with which an optimiser is about to step; raises BadInput."""
        states = (state for one in self._optimisers for state in one.state.values() if state)
        if any(
            state.get("step", 1) for state in states
        ):  # it has loaded them; Adagrad has some from the start
            self.note_checkpoint()
        self.require_position()
        rates = self._rates()
        if rates == self._first_rates and self._earlier_rates not in (None, rates):
            warn(
                f"after the resume, the learning rate has restarted at its first value {rates[0]:.3g}; "
                "advance the scheduler by the skipped steps, or begin new runs with "
                "`for epoch in peer.epochs(num_epochs, scheduler):`"
            )
        self._first_rates = self._first_rates or rates

    def add_round(self) -> None:
        """Record the learning rates of the script's optimisers at the end of a full round."""
        is_at_first = self._rates() == self._first_rates
        self._is_cyclic |= is_at_first and self._has_left_first_rates
        self._has_left_first_rates |= not is_at_first

    def add_average(self, rounds: int) -> None:
        """Note a call of `peer.average` that has returned after so many rounds."""
        if self._averaged_at is not None and rounds > self._averaged_at:
            self._epoch_rounds = rounds - self._averaged_at
        self._averaged_at = rounds

    def _rates(self) -> list[float]:
        return [float(group.get("lr") or 0) for one in self._optimisers for group in one.param_groups]
