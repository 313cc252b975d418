"""The model that Hearsay stores for a script, so that a run can continue after all its devices have stopped.

Each device keeps one file. At the next start, the one with the most rounds becomes the first model of all.
"""
# See docs/decisions/0340-scripts-continue-from-the-newest-model.md

from contextlib import suppress
from math import sqrt
from pathlib import Path

import torch

from node.averager import Averager
from node.host.checkpoint import DamagedCheckpoint, State, read_checkpoint, write_checkpoint
from node.host.processor import CPU
from node.radio.packets import is_finite
from node.script.model import ScriptModel
from protocol.host.notes import say, warn
from protocol.host.storage.files import atomic_file
from protocol.host.storage.run_files import script_checkpoint_file
from protocol.wire.messages.from_coordinator import FirstModel, Welcome
from protocol.wire.messages.from_device import StoredRounds

SAMPLE_SIZE = 4096
MAX_CHECKPOINT_DISTANCE = 0.9
"""Weights are a checkpoint below this distance from the stored model, with the run's first model at 1."""


class StoredModel:
    """The stored model of one device in one run."""

    def __init__(self, welcome: Welcome, model: ScriptModel, *, can_continue: bool) -> None:
        """can_continue: whether a later process can belong to the same run, unlike under torchrun."""
        self._welcome = welcome
        self._model = model
        self._is_on = can_continue and welcome.experiment.runtime.checkpoint_every != 0
        self._file: Path | None = None
        self._found: State | None = None
        """What an earlier process has stored, until the run has begun."""
        self._rounds = 0
        """The number of rounds of the last model that this process has stored or begun with."""
        self._has_own_checkpoints = False
        self._has_stored_alone = False
        """Whether the site has stored its model since it lost all neighbours and began to train alone."""
        self._first: torch.Tensor | None = None
        """A sample of the model with which the run began."""

    def find(self, folder: Path | None) -> StoredRounds | None:
        """Read what an earlier process of this run has stored in the device's folder, and describe it."""
        if folder is None or not self._is_on:
            return None
        self._file = script_checkpoint_file(folder, self._welcome.device)
        if not self._file.is_file():
            return None
        try:
            state = read_checkpoint(self._file, CPU)
        except DamagedCheckpoint as error:
            warn(f"{error}; the device continues without it")
            return None
        if state["run_id"] != self._welcome.run_id:
            return None
        if state["layout"] != self._model.layout_hash:
            warn(f"{self._file}: has a model with other tensors, so it is not restored")
            return None
        self._first = state["first"]
        if self._has_loaded_weights(state):
            return StoredRounds(rounds=0, air_s=0.0, has_own_checkpoints=True, is_loaded=True)
        self._found = state
        self._has_own_checkpoints = state["has_own_checkpoints"]
        return StoredRounds(
            rounds=state["rounds"], air_s=state["air_s"], has_own_checkpoints=self._has_own_checkpoints
        )

    def _has_loaded_weights(self, state: State) -> bool:
        """Say whether the script has joined with a checkpoint of this run.

        That is clearly nearer to the stored model than the run's first model was. New weights are not,
        whether they are seeded, random or pretrained; the margin covers chance in a small model.
        """
        stored = _sample(state["x"])
        max_ratio = min(MAX_CHECKPOINT_DISTANCE, 1 - 4 / sqrt(len(stored)))
        return bool(
            torch.dist(_sample(self._model.x), stored) < max_ratio * torch.dist(state["first"], stored)
        )

    def restore_(self) -> None:
        """Give the script the model that was found, before the first model of the run replaces x."""
        if self._found:
            self._model.restore_(self._found["x"], self._found["tensors"])

    def begin(self, averager: Averager, first: FirstModel | None, round_: int, *, has_returned: bool) -> int:
        """Continue from the stored state, and say what that includes; return the first round."""
        found = self._found
        self._found = None
        if self._first is None:
            self._first = _sample(self._model.x)
        aggregation = self._welcome.experiment.aggregation
        if found and not has_returned:
            averager.radio.catch_up(found["air_s"], found["spent_j"])
        if first and first.stored and not has_returned:
            averager.radio.catch_up(first.stored.air_s, 0.0)
            # Devices that gossip have models of their own, which together know more than any one.
            has_own = aggregation.kind == "gossip" and aggregation.method == "mixing" and not averager.secure
            if found and has_own and found["rounds"] == first.stored.rounds:
                self._model.restore_(found["x"], {})
            self._has_own_checkpoints |= first.stored.has_own_checkpoints
            say(_describe(self._welcome.device, first.stored))
        if found and aggregation.kind == "none" and not self._has_own_checkpoints:
            round_ = found["rounds"]  # it has no neighbour that could tell it the round
        self._rounds = round_
        return round_

    def save_if_due(self, averager: Averager, rounds: int) -> None:
        """At the start of a round, store the model if `runtime.checkpoint_every` asks for it.

        A site also stores it once when it has lost all neighbours, and begins to train alone.
        """
        is_cut_off = averager.is_cut_off
        self._has_stored_alone &= is_cut_off
        every = averager.control.checkpoint_every
        is_due = is_cut_off or (every and not rounds % every)
        if is_due and self.save(averager, rounds, self._model.x):
            averager.watch.lap("checkpoint")

    def save(self, averager: Averager, rounds: int, x: torch.Tensor) -> bool:
        """Store the model after so many rounds, unless it is known or has diverged; return whether it was."""
        return rounds != self._rounds and self._write(averager, rounds, x)

    def note_own_checkpoint(self, averager: Averager, rounds: int, x: torch.Tensor) -> None:
        """Record that the script saves the state of its peer, and so will choose the round to continue at."""
        if not self._has_own_checkpoints:
            self._has_own_checkpoints = True
            if rounds:
                self._write(averager, rounds, x)

    def remove(self) -> None:
        """Remove the stored model of a finished script, so that its next start begins a new run."""
        if self._file:
            with suppress(OSError):
                self._file.unlink()
        self._file = None  # the script may still save its peer's state

    def _write(self, averager: Averager, rounds: int, x: torch.Tensor) -> bool:
        # Without exchanges, a site's rounds are shorter. Its model would soon have the most rounds, and at a
        # resume replace what the others have learned together.
        if self._has_stored_alone and averager.is_cut_off:
            return False
        if averager.secure:  # any other may show what this site has learned alone
            x = averager.secure.sums.common
        if self._file is None or not is_finite(x):
            return False
        state = {
            "run_id": self._welcome.run_id,
            "layout": self._model.layout_hash,
            "rounds": rounds,
            "air_s": averager.radio.air_s,
            "spent_j": averager.radio.spent_j,
            "has_own_checkpoints": self._has_own_checkpoints,
            "x": x,
            "first": self._first,
            "tensors": self._model.unshared_tensors(),
        }
        try:
            self._file.parent.mkdir(exist_ok=True)
            with atomic_file(self._file, flushed=True) as draft:
                write_checkpoint(draft, state)
        except OSError as error:
            warn(f"a checkpoint cannot be written ({error.strerror or error})")
            return False
        self._rounds = rounds
        self._has_stored_alone = averager.is_cut_off
        return True


def _sample(x: torch.Tensor) -> torch.Tensor:
    return x.detach()[:: 1 + len(x) // SAMPLE_SIZE].to(CPU, copy=True).contiguous()


def _describe(device: int, stored: StoredRounds) -> str:
    if stored.is_loaded:
        return f"device {device} continues from the weights that a script has loaded before join, at round 0"
    line = f"device {device} continues from the model that was stored after {stored.rounds} rounds"
    if stored.has_own_checkpoints:
        return f"{line}; since the script saves the peer's state, peer.round is 0 until it loads that"
    return (
        f"{line}, without the optimiser's state, corrections, or the position in the data; a loop of your "
        "own should skip peer.round rounds"
    )
