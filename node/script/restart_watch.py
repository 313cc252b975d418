"""Warns if a resumed script has begun its schedule or its loop again, which silently changes its result."""

from collections.abc import Sequence

from torch.optim import Optimizer

from node.host.checkpoint import State
from protocol.host.notes import warn

_ADVICE = "write the loop as `for epoch in peer.epochs(num_epochs, scheduler):`"


class RestartWatch:
    """Compares the beginning of a script with what an earlier process of the device has stored."""

    def __init__(self, optimisers: Sequence[Optimizer] = ()) -> None:
        self._optimisers = optimisers
        self._first_rates: list[float] | None = None
        """The learning rates of the run's first step."""
        self._earlier_rates: list[float] | None = None
        self._earlier_rounds = 0
        """The rounds of the earlier process. A loop that begins again takes at least as many."""
        self._num_rounds = 0
        self._has_left_first_rates = False
        self._is_cyclic = False
        """Whether the schedule itself has returned to the first rates."""
        self.has_stepped = False

    def state_dict(self) -> State:
        """Return what a later process compares."""
        rates = None if self._is_cyclic else self._rates()
        return {"first_rates": self._first_rates, "rates": rates, "rounds": self._num_rounds}

    def load_state_dict(self, state: State) -> None:
        """Take such a state; files of release 0.8 have an empty one."""
        self._first_rates = state.get("first_rates")
        self._earlier_rates = state.get("rates")
        self._earlier_rounds = state.get("rounds", 0)

    def note_position(self) -> None:
        """Note that the script knows where to continue, if it has not begun yet."""
        if not self.has_stepped:
            self._earlier_rounds = 0

    def note_checkpoint(self) -> None:
        """Note that the script has chosen its round, which may be so early that it has the first rates."""
        self.note_position()
        self._earlier_rates = None

    def before_first_step(self) -> None:
        """Check the rates with which an optimiser is about to step."""
        states = (state for one in self._optimisers for state in one.state.values() if state)
        if any(
            state.get("step", 1) for state in states
        ):  # it has loaded them; Adagrad has some from the start
            self.note_checkpoint()
        rates = self._rates()
        if rates == self._first_rates and self._earlier_rates not in (None, rates):
            warn(
                f"after the resume, the learning rate has restarted at its first value {rates[0]:.3g}; to "
                f"continue the schedule, {_ADVICE}"
            )
        self._first_rates = self._first_rates or rates

    def add_round(self) -> None:
        """Count a round that the script's steps have filled."""
        self._num_rounds += 1
        is_at_first = self._rates() == self._first_rates
        self._is_cyclic |= is_at_first and self._has_left_first_rates
        self._has_left_first_rates |= not is_at_first
        if self._num_rounds == self._earlier_rounds:
            warn(
                "the script has neither read peer.round nor loaded a checkpoint before its first step, so "
                f"its loop seems to repeat the steps from before the resume; skip them, or {_ADVICE}"
            )

    def _rates(self) -> list[float]:
        return [float(group.get("lr") or 0) for one in self._optimisers for group in one.param_groups]
