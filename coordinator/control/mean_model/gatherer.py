"""Sums the parameters that devices send after a round, until all of them have passed that round.

Devices do not wait for each other, so several rounds may be open. A device sends its parameters before the
report of their round. If the report comes without them, the round gets no mean rather than a wrong one.
"""
# See docs/decisions/results.md#the-averaged-model

from dataclasses import dataclass, field

import numpy as np

from coordinator.control.mean_model.exact_sum import BYTES_PER_VALUE, ExactSum
from coordinator.control.mean_model.files import ModelFiles
from coordinator.control.members import Members
from coordinator.results.history.history import History
from protocol.arrays import Float32s
from protocol.experiment.evaluation import averaged_devices, next_evaluation, weight_in_mean
from protocol.experiment.experiment import Experiment
from protocol.wire.messages.mean_model import ModelPiece

MAX_OPEN_BYTES = 2**27
"""Memory for the sums of open rounds; beyond it, devices that are ahead wait. Two rounds always fit."""


@dataclass
class _Sum:
    """The parameters of some devices."""

    values: ExactSum
    weight: int = 0
    received: dict[int, int] = field(default_factory=dict)
    """Device -> number of its values so far."""


class Gatherer:
    """Writes the averaged model of each evaluated round to `means`; methods raise OSError."""

    def __init__(
        self, experiment: Experiment, members: Members, run: History, means: ModelFiles, left: ModelFiles
    ) -> None:
        self._experiment, self._members, self._run = experiment, members, run
        self._means, self._left = means, left
        self._num_values = run.started.num_parameters
        self._passed = dict.fromkeys(averaged_devices(experiment), 0)
        """Device -> number of rounds for which it sends nothing more."""
        self._furthest = 0
        self._oldest = next_evaluation(experiment, run.num_rounds)
        """The oldest round that is not closed."""
        self._last_closed = run.num_rounds - 1
        self._open: dict[int, _Sum] = {}
        self._of_left = _Sum(ExactSum(self._num_values))
        self._awaited: list[int] = []
        """Devices that may not have passed the oldest round; the last one has not."""
        self._incomplete = set[int]()
        self.skipped: list[int] = []
        """Closed rounds without a mean, until the user is told."""

    def add(self, device: int, piece: ModelPiece, payload: bytes) -> None:
        """Add a piece of a device's parameters; one that does not fit is ignored."""
        round_, end = piece.round, piece.offset + len(payload) // 4
        is_valid = payload and not len(payload) % 4 and end <= self._num_values
        if not is_valid or device not in self._passed or device in self._left.complete:
            return
        values = np.frombuffer(payload, dtype="<f4")
        if piece.is_final:
            self._left.write(device, round_, values, piece.offset)
        elif self._is_due(round_):
            if round_ not in self._open:
                self._open[round_] = _Sum(ExactSum(self._num_values))
            self._add(self._open[round_], device, values, piece.offset)
            if end == self._num_values:
                self._pass(device, round_)

    def reported(self, device: int, round_: int) -> None:
        """Note the report of a round."""
        if device in self._passed:
            if self._is_due(round_) and not (round_ in self._open and device in self._open[round_].received):
                self._incomplete.add(round_)
            self._pass(device, round_)

    def is_too_far_ahead(self, piece: ModelPiece) -> bool:
        """Say whether the sender of a piece must wait for older rounds to close."""
        # A slow device may need later rounds of others: in asynchronous gossip, and for a donor's model.
        needs_donor = bool(self._awaited) and self._members[self._awaited[-1]].donor is not None
        if needs_donor or self._experiment.aggregation.staleness_rounds or piece.is_final:
            return False
        max_open = max(2, MAX_OPEN_BYTES // (BYTES_PER_VALUE * self._num_values))
        every = self._experiment.training.evaluate_every or self._experiment.rounds
        return piece.round >= self._oldest + (max_open - 1) * every

    def close_rounds(self) -> None:
        """Close the rounds that all devices have passed."""
        while self._oldest < self._furthest and not self._is_awaited():
            round_, self._oldest = self._oldest, next_evaluation(self._experiment, self._oldest + 1)
            self._close(round_)

    def finish(self) -> None:
        """Add the mean after the last round of a run in which all devices left early."""
        if (last := max(self._left.complete.values(), default=0) - 1) > self._last_closed:
            self._close(last, includes_last=True)

    def _is_due(self, round_: int) -> bool:
        experiment = self._experiment
        return self._oldest <= round_ < experiment.rounds and next_evaluation(experiment, round_) == round_

    def _pass(self, device: int, round_: int) -> None:
        self._passed[device] = max(self._passed[device], round_ + 1)
        self._furthest = max(self._furthest, round_ + 1)

    def _is_awaited(self) -> bool:
        """Say whether a device has yet to pass the oldest round; most calls look at a single device."""

        def is_behind(device: int) -> bool:
            member = self._members[device]  # one that was stopped remains behind: its model is missing
            is_gone = member.lost or member.left or device in self._left.complete
            return not is_gone and max(self._passed[device], member.rounds) <= self._oldest

        while self._awaited and not is_behind(self._awaited[-1]):
            self._awaited.pop()
        self._awaited = self._awaited or list(filter(is_behind, self._passed))  # some may have returned
        return bool(self._awaited)

    def _add(self, to: _Sum, device: int, values: Float32s, offset: int = 0) -> None:
        if offset == to.received.get(device, 0):
            weight = weight_in_mean(self._experiment, device, self._run.started.num_samples)
            to.values.add(values, weight, offset)
            to.weight += 0 if offset else weight
            to.received[device] = offset + len(values)

    def _close(self, round_: int, *, includes_last: bool = False) -> None:
        """includes_last: whether devices that left after this round count by their final parameters."""
        living, left = self._open.pop(round_, None) or _Sum(ExactSum(self._num_values)), self._of_left
        self._last_closed = round_
        for device, first_round in self._left.complete.items():
            if first_round <= round_ + includes_last and device not in left.received:
                self._add(left, device, np.frombuffer(self._left.read(device), dtype="<f4"))
        weight = living.weight + left.weight
        if round_ in self._incomplete or set(living.received.values()) - {self._num_values}:
            self._incomplete.discard(round_)
            self.skipped.append(round_)
        elif weight:
            with np.errstate(invalid="ignore", over="ignore"):
                mean = ((living.values.total() + left.values.total()) / weight).astype(np.float32)
            self._means.write(round_, len(living.received) + len(left.received), mean)
