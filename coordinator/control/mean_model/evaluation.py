"""The coordinator's side of `training.evaluate = "mean"`; node/records/mean_model.py has that of a device.

The coordinator has no torch, so it hands each averaged model to the first honest device that lives. That
device evaluates it between two of its rounds, or after its last one.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager

from coordinator.control.mean_model.files import ModelFiles, remove_model_files
from coordinator.control.mean_model.gatherer import Gatherer
from coordinator.control.member import Member, OutgoingMessage
from coordinator.control.roster import Roster, RunPhase
from coordinator.results.folder.run_folder import RunFolder
from coordinator.results.log.events import MeanEvaluated
from protocol.experiment.evaluation import honest_devices
from protocol.wire.messages.from_device import Failed, FromDevice, Rejoin, Report
from protocol.wire.messages.mean_model import MeanMetrics, MeanModel, ModelPiece, Receipt

MAX_HANDED_BYTES = 2**25
MAX_HANDED = 64
"""Limits for the averaged models that a device has at a time; it always gets one."""


class MeanEvaluation:
    """The evaluations of a run whose rounds have begun; the caller passes the time as `now_s`.

    note: adds an event to the run.
    """

    def __init__(self, roster: Roster, folder: RunFolder, note: Callable[[MeanEvaluated], None]) -> None:
        self._roster, self._folder, self._note = roster, folder, note
        num_values = folder.history.started.num_parameters
        self._means = ModelFiles(folder.path, "mean", num_values)
        self._left = ModelFiles(folder.path, "left", num_values)
        self._gatherer = Gatherer(roster.experiment, roster.members, folder.history, self._means, self._left)
        self._max_handed = max(1, min(MAX_HANDED, MAX_HANDED_BYTES // (4 * num_values)))
        self._candidates = honest_devices(roster.experiment)
        self._evaluator: tuple[int, bytes] | None = None
        """The device that evaluates, and the connection of its process."""
        self._handed = set[int]()
        self._handed_s = 0.0
        self._held: dict[bytes, tuple[ModelPiece, float]] = {}
        """Connection of each device that waits for others -> its piece, and when it was last told to."""
        self._has_warned = False

    def open(self) -> None:
        """Continue with the files of an earlier coordinator, except those of rounds that are done again."""
        run = self._folder.history
        with self._using_files():
            self._means.find()
            self._left.find()
        evaluated = run.mean_model.round if run.mean_model else -1
        for round_ in [one for one in self._means.complete if not evaluated < one < run.num_rounds]:
            self._means.remove(round_)
        if not self._folder.is_taken_over:  # in a resumed run, devices that had left do so again
            for device in list(self._left.complete):
                self._left.remove(device)

    def close(self) -> None:
        """Remove the files, unless a resumed run needs them."""
        if not self._means.complete or not (self._roster.stopped or self._roster.failure):
            remove_model_files(self._folder.path)

    @property
    def is_pending(self) -> bool:
        """Whether the end of the run has to wait for an evaluation."""
        goes_on = not (self._roster.stopped or self._roster.failure)
        return goes_on and bool(self._means.complete) and self._evaluator is not None

    def receive(
        self, member: Member, message: FromDevice, payload: bytes, now_s: float
    ) -> list[OutgoingMessage]:
        """Handle a message of a device; return the answers."""
        match message:
            case Report():
                self._gatherer.reported(member.device, message.round)
            case ModelPiece():
                with self._using_files():
                    self._gatherer.add(member.device, message, payload)
                    self._gatherer.close_rounds()
                is_whole = message.offset + len(payload) // 4 == self._folder.history.started.num_parameters
                if must_wait := is_whole and self._gatherer.is_too_far_ahead(message):
                    self._held[member.peer] = message, now_s
                return [OutgoingMessage(member.peer, Receipt(piece=message, must_wait=must_wait))]
            case MeanMetrics() if message.round in self._handed and member.device in self._candidates:
                devices = self._means.complete[message.round]
                self._note(MeanEvaluated(round=message.round, metrics=message.metrics, devices=devices))
                self._handed.remove(message.round)
                self._means.remove(message.round)
            case Rejoin() if self._evaluator == (member.device, member.peer):  # messages may be lost
                self._handed.clear()
            case Failed() if member.done and member.device in self._candidates:
                self._candidates.remove(member.device)
        return []

    def advance(self, now_s: float) -> list[OutgoingMessage]:
        """Close the rounds that are complete; return the messages that are due."""
        messages = []
        with self._using_files():
            self._gatherer.close_rounds()
            if self._roster.phase is RunPhase.OVER and not (self._roster.stopped or self._roster.failure):
                self._gatherer.finish()
        while self._gatherer.skipped:
            self._warn(f"some parameters of round {self._gatherer.skipped.pop(0) + 1} did not arrive")
        for peer, (piece, told_s) in list(self._held.items()):
            if not self._gatherer.is_too_far_ahead(piece):
                del self._held[peer]
                messages.append(OutgoingMessage(peer, Receipt(piece=piece)))
            elif now_s - told_s > self._roster.experiment.runtime.heartbeat_wall_s / 2:
                self._held[peer] = piece, now_s
                messages.append(OutgoingMessage(peer, Receipt(piece=piece, must_wait=True)))
        return messages + self._hand_over(now_s)

    def _hand_over(self, now_s: float) -> list[OutgoingMessage]:
        """Send the evaluating device the oldest averaged models that it lacks."""
        if not self._means.complete or (member := self._choose_evaluator(now_s)) is None:
            return []
        messages = []
        for round_ in sorted(self._means.complete)[: self._max_handed]:
            if round_ not in self._handed:
                with self._using_files():
                    messages.append(
                        OutgoingMessage(member.peer, MeanModel(round=round_), self._means.read(round_))
                    )
                    self._handed.add(round_)
                    self._handed_s = now_s
                if round_ not in self._handed:
                    self._means.remove(round_)
        return messages

    def _choose_evaluator(self, now_s: float) -> Member | None:
        """Return the first honest device that lives. The roster does not watch one that is done."""
        roster = self._roster
        if self._handed and self._evaluator and (last := roster.of(self._evaluator[0])).done:
            is_silent = now_s - max(self._handed_s, last.last_heard_s) > roster.silence_timeout_s
            if is_silent and last.device in self._candidates:
                self._candidates.remove(last.device)
        members = map(roster.of, self._candidates)
        member = next((m for m in members if m.ready and not m.lost and m.donor is None), None)
        evaluator = (member.device, member.peer) if member else None
        if evaluator != self._evaluator:
            self._evaluator = evaluator
            self._handed.clear()
        return member

    @contextmanager
    def _using_files(self) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            self._warn(str(error))

    def _warn(self, reason: str) -> None:
        if not self._has_warned:
            self._has_warned = True
            self._roster.notices.append(f"the averaged model is not evaluated in every round: {reason}")
