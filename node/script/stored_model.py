"""The model that Hearsay stores for a script, so that a run can continue after all its devices have stopped.

At the next start, the one with the most rounds becomes the first model of all. With `peer.epochs`, a device
instead stores its whole state after each epoch, and all continue exactly from the newest common one.
"""
# See docs/decisions/scripts.md#resumed-scripts

from contextlib import suppress
from math import sqrt
from pathlib import Path

import torch

from node.host.checkpoint import DamagedCheckpoint, State, read_checkpoint, write_checkpoint
from node.host.processor import CPU
from node.radio.packets import is_finite
from node.rounds.averager import Averager
from node.rounds.features.outage_watch import is_cut_off
from node.rounds.features.secure_model import SecureModel
from node.script.epochs.stored import EpochFiles, StoredEpochs
from node.script.model import ScriptModel
from node.script.restart_watch import RestartWatch
from node.script.trainer_facts import trainer_facts
from protocol.errors import BadInput
from protocol.host.notes import say, warn
from protocol.host.storage.checksums import is_intact
from protocol.host.storage.files import atomic_file
from protocol.host.storage.run_files import script_checkpoint_file
from protocol.wire.messages.from_coordinator import FirstModel, Start, Welcome
from protocol.wire.messages.from_device import StoredEpoch, StoredRounds

SAMPLE_SIZE = 4096
MAX_CHECKPOINT_DISTANCE = 0.9
"""Weights are a checkpoint below this distance from the stored model, with the run's first model at 1."""


class StoredModel:
    """The stored model of one device in one run."""

    def __init__(
        self, welcome: Welcome, model: ScriptModel, *, can_continue: bool, watch: RestartWatch | None = None
    ) -> None:
        """can_continue: whether a later process can belong to the same run, unlike under torchrun."""
        self._welcome = welcome
        self._model = model
        self.watch = watch or RestartWatch()
        self._is_on = can_continue and welcome.experiment.runtime.checkpoint_every != 0
        self._file: Path | None = None
        self._found: State | None = None
        """What an earlier process has stored, until the run has begun."""
        self._rounds = 0
        """The number of rounds of the last model that this process has stored or begun with."""
        self.has_own_checkpoints = False
        """Whether the script has saved the state of its peer in this run."""
        self._has_stored_alone = False
        """Whether the site has stored its model since it lost all neighbours and began to train alone."""
        self._first: torch.Tensor | None = None
        """A sample of the model with which the run began."""
        self.uncounted_rounds = 0
        """Rounds that `peer.round` leaves out, since the script continues from weights of its own."""
        self.allows_unaveraged = False
        """Whether the run began before release 0.11. It is not stopped for layers that are not averaged,
        since it could not be resumed with the setting that they need."""
        self.epochs = StoredEpochs()

    def find(self, folder: Path | None) -> StoredRounds | None:
        """Read what an earlier process of this run has stored in the device's folder; raises BadInput."""
        if folder is None or not self._is_on:
            return None
        self._file = script_checkpoint_file(folder, self._welcome.device)
        files = EpochFiles(folder, self._welcome.device)
        self.epochs.files = files
        state = self._read(self._file)
        epochs = {}
        for epoch, parts in files.existing().items():
            found = self._read(files.of(epoch))
            if found and all(map(is_intact, parts)) and (not state or found["rounds"] >= state["rounds"]):
                state = found
                epochs[epoch] = StoredEpoch(rounds=found["rounds"], first_report=found["first_report"])
        if state is None:
            return None
        self.epochs.numbers = list(epochs)
        self._first = state["first"]
        self.allows_unaveraged = state.get("allows_unaveraged", True)
        may_load = trainer_facts().may_load_state and not epochs
        self.has_own_checkpoints = state["has_own_checkpoints"] and may_load
        self.watch.load_state_dict(state.get("watch", {}))
        is_loaded = not epochs and self._has_loaded_weights(state)
        if not is_loaded:
            self._found = state
        return StoredRounds(
            rounds=state["rounds"],
            air_s=state["air_s"],
            has_own_checkpoints=self.has_own_checkpoints,
            is_loaded=is_loaded,
            epochs=epochs,
            has_finished=files.finished.exists(),
        )

    def _read(self, file: Path) -> State | None:
        if not file.is_file():
            return None
        try:
            state = read_checkpoint(file, CPU)
        except DamagedCheckpoint as error:
            warn(f"{error}; the device continues without it")
            return None
        if state["run_id"] != self._welcome.run_id:
            return None
        if state["layout"] != self._model.layout_hash:
            raise BadInput(
                f"{file}: has a model with other tensors than the script's; resume with the command and "
                "options of the first start, or begin a new run in another folder"
            )
        return state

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

    def restore_(self, start: Start) -> None:
        """Give the script the model that was found, before the first model of the run replaces x."""
        first = None if start.resume and start.resume.joins else start.handover
        if first and first.epoch is not None:
            self._found = None
            self.epochs.numbers = [epoch for epoch in self.epochs.numbers if epoch <= first.epoch]
            self.epochs.is_common = first.epoch > 0
            self.watch.note_checkpoint()
        elif first and first.stored and first.stored.epochs:
            self.epochs.lacks_common = True
        elif first:
            self.epochs.numbers = []
        if self._found:
            self._model.restore_(self._found["x"], self._found["tensors"])

    def begin(self, averager: Averager, first: FirstModel | None, round_: int, *, has_returned: bool) -> int:
        """Continue from the stored state, and say what that includes; return the first round."""
        found = self._found
        self._found = None
        if self._first is None:
            self._first = _sample(self._model.x)
        aggregation = self._welcome.experiment.aggregation
        if first and first.stored and first.stored.is_loaded and not first.stored.has_own_checkpoints:
            self.uncounted_rounds = first.stored.rounds  # also on a device that joins later
        if found and not has_returned:
            averager.radio.meter.catch_up(found["air_s"], found["spent_j"])
        if first and first.stored and not has_returned:
            averager.radio.meter.catch_up(first.stored.air_s, 0.0)
            # Devices that gossip have models of their own, which together know more than any one.
            has_own = (
                aggregation.kind == "gossip"
                and aggregation.method == "mixing"
                and not averager.feature(SecureModel)
            )
            if found and has_own and found["rounds"] == first.stored.rounds:
                self._model.restore_(found["x"], {})
            self.has_own_checkpoints |= first.stored.has_own_checkpoints
            if first.stored.rounds and not first.stored.is_loaded:
                self.watch.expect_position(
                    first.stored.rounds,
                    self._welcome.experiment.training.nominal_local_steps,
                    has_own_checkpoints=self.has_own_checkpoints,
                )
            if not first.stored.epochs:
                say(_describe(self._welcome.device, first.stored))
        if found and aggregation.kind == "none" and not self.has_own_checkpoints:
            round_ = found["rounds"]  # it has no neighbour that could tell it the round
        self._rounds = round_
        return round_

    def save_if_due(self, averager: Averager, rounds: int) -> None:
        """At the start of a round, store the model if `runtime.checkpoint_every` asks for it.

        A site also stores it once when it has lost all neighbours, and begins to train alone.
        """
        is_alone = is_cut_off(averager.features)
        self._has_stored_alone &= is_alone
        every = averager.control.checkpoint_every
        is_due = is_alone or (every and not rounds % every)
        if is_due and self.save(averager, rounds, self._model.x):
            averager.watch.lap("checkpoint")

    def save(self, averager: Averager, rounds: int, x: torch.Tensor) -> bool:
        """Store the model after so many rounds, unless it is known or has diverged; return whether it was."""
        return rounds != self._rounds and self._write_model(averager, rounds, x)

    def note_own_checkpoint(self, averager: Averager, rounds: int, x: torch.Tensor) -> None:
        """Record that the script saves the state of its peer, and so will choose the round to continue at."""
        if not self.has_own_checkpoints:
            self.has_own_checkpoints = True
            if rounds:
                self._write_model(averager, rounds, x)

    def save_epoch(self, averager: Averager, epoch: int, rounds: int, state: State) -> None:
        """Store the model after an epoch, with the rest of the device's state."""
        assert self.epochs.files is not None
        x = self._model.x
        peer = state["peer"]
        copies = [name for name in ("x", "start") if peer[name] is not None and torch.equal(peer[name], x)]
        if not averager.feature(SecureModel):  # it stores another model
            state = state | {"peer": peer | dict.fromkeys(copies), "copies": copies}
        if self._write(averager, rounds, x, self.epochs.files.of(epoch), state):
            self.epochs.numbers.append(epoch)
            self._remove_model()
        averager.watch.lap("checkpoint")

    def read_epoch_(self) -> State:
        """Return the state of the common epoch, and give the script's model its tensors."""
        assert self.epochs.files is not None
        state = read_checkpoint(self.epochs.files.of(self.epochs.newest), self._model.x.device)
        state["peer"] |= dict.fromkeys(state.get("copies", ()), state["x"])
        self._model.restore_(state["x"], state["tensors"])
        self.epochs.is_common = False
        return state

    def remove(self, *, is_site: bool = False) -> None:
        """Remove what a finished script has stored, so that its next start begins a new run.

        A run folder keeps the epochs until all devices have finished.
        """
        self._remove_model()
        self._file = None  # the script may still save its peer's state
        if is_site:
            self.epochs.finish()

    def _remove_model(self) -> None:
        if self._file:
            with suppress(OSError):
                self._file.unlink()

    def _write_model(self, averager: Averager, rounds: int, x: torch.Tensor) -> bool:
        return not self.epochs.is_used and self._write(averager, rounds, x, self._file, {})

    def _write(
        self, averager: Averager, rounds: int, x: torch.Tensor, file: Path | None, further: State
    ) -> bool:
        # Without exchanges, a site's rounds are shorter. Its model would soon have the most rounds, and at a
        # resume replace what the others have learned together.
        if self._has_stored_alone and is_cut_off(averager.features):
            return False
        if secure := averager.feature(SecureModel):  # any other may show what this site has learned alone
            x = secure.aggregator.sums.common
        if file is None or not is_finite(x):
            return False
        state = {
            "run_id": self._welcome.run_id,
            "layout": self._model.layout_hash,
            "rounds": rounds,
            "air_s": averager.radio.meter.air_s,
            "spent_j": averager.radio.meter.spent_j,
            "has_own_checkpoints": self.has_own_checkpoints,
            "allows_unaveraged": self.allows_unaveraged,
            "x": x,
            "first": self._first,
            "tensors": self._model.unshared_tensors(),
            "watch": self.watch.state_dict(),
        }
        if not try_to_write(file, state | further):
            return False
        self._rounds = rounds
        self._has_stored_alone = is_cut_off(averager.features)
        return True


def try_to_write(file: Path, state: State) -> bool:
    """Write a whole checkpoint to the disk, or warn; return whether it was written."""
    try:
        file.parent.mkdir(parents=True, exist_ok=True)
        with atomic_file(file, flushed=True) as draft:
            write_checkpoint(draft, state)
    except OSError as error:
        warn(f"a checkpoint cannot be written ({error.strerror or error})")
        return False
    return True


def _sample(x: torch.Tensor) -> torch.Tensor:
    return x.detach()[:: 1 + len(x) // SAMPLE_SIZE].to(CPU, copy=True).contiguous()


def _describe(device: int, stored: StoredRounds) -> str:
    if stored.is_loaded:
        return f"device {device} continues from the weights that a script has loaded before join"
    line = f"device {device} continues from the model that was stored after {stored.rounds} rounds"
    if stored.has_own_checkpoints:
        return f"{line}; since the script saves the peer's state, peer.round is 0 until it loads that"
    return f"{line}, without the optimiser's state, its schedule, corrections, or the position in the data"
