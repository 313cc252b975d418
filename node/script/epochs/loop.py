"""The loop of `peer.epochs` in one process: it restores an epoch, and stores the end of each further one."""
# See docs/decisions/scripts.md#resumed-scripts

from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

from node.host.checkpoint import DamagedCheckpoint, State, read_checkpoint
from node.script.epochs import device as on_device
from node.script.epochs.process_state import ProcessState
from node.script.epochs.stored import EpochFiles
from node.script.first_rank.rounds import RankRounds
from node.script.joining import JoinArguments
from node.script.rounds import ScriptRounds
from node.script.stored_model import try_to_write
from protocol.errors import BadInput


class EpochLoop:
    """Runs on each rank of a device. Only the first rank reaches the run and the stored model."""

    def __init__(
        self, rounds: ScriptRounds | RankRounds, files: EpochFiles, state: ProcessState, num_epochs: int
    ) -> None:
        self._rounds = rounds
        self._files = files
        self._state = state
        self._num_epochs = num_epochs
        self._has_checked_optimisers = False
        self.epoch = 0
        """The number of finished epochs."""

    @classmethod
    def begin(
        cls,
        rounds: ScriptRounds | RankRounds,
        arguments: JoinArguments,
        objects: Sequence[object],
        num_epochs: int,
    ) -> "EpochLoop | None":
        """Return the loop, restored to its first epoch; None if it only counts. Raises BadInput."""
        found = rounds.on_first_rank("peer.epochs()", lambda first, _: on_device.begin(first))
        if found is None:
            return None
        if rounds.group.is_sharded:
            raise BadInput(
                "peer.epochs: cannot restore the shards of FSDP2; loop over range(), and save the state with "
                "torch.distributed.checkpoint"
            )
        folder, device, own_epoch = found
        if own_epoch and own_epoch >= num_epochs:
            raise BadInput(
                f"peer.epochs: the loop has {num_epochs} epochs, and the run was stopped after {own_epoch}; "
                "resume with the command and options of the first start"
            )
        loop = cls(rounds, EpochFiles(Path(folder), device), ProcessState(arguments, objects), num_epochs)
        loop._restore(own_epoch)
        return loop

    def _restore(self, own_epoch: int) -> None:
        saved = self._read(own_epoch) if own_epoch else None
        if saved:
            self._state.restore(saved)
        self.epoch, is_stored = self._on_first_rank(
            lambda first, _: on_device.find_epoch(first, self._num_epochs, saved["types"] if saved else [])
        )
        if self.epoch < self._num_epochs:
            self._state.warn_of_missed_epochs(self.epoch)
            self._state.advance_to(self.epoch)
        if saved:
            self._state.restore_generators(saved)
        # A later epoch, which others lack, is trained again.
        kept = self._on_first_rank(lambda first, _: first.stored.epochs.delete_others())
        self._files.keep_only(kept, self._rounds.group.rank)
        if is_stored:
            self._store()

    def _read(self, epoch: int) -> State:
        group = self._rounds.group
        try:
            saved = read_checkpoint(self._files.of(epoch, group.rank), self._state.processor)
        except DamagedCheckpoint as error:
            raise BadInput(f"peer.epochs: {error}; resume with the same ranks on the same hosts") from error
        if saved["num_ranks"] != group.size:
            raise BadInput(
                f"peer.epochs: the device was stored with {saved['num_ranks']} ranks, and has {group.size}; "
                "resume with as many as before"
            )
        return saved

    def end_epoch(self) -> None:
        """End the round, wait for all devices, and store the state; raises BadInput or Leave."""
        self.epoch += 1
        self._state.count_epoch()
        self._state.advance_to(self.epoch)
        if self._on_first_rank(self._meet):
            self._store()

    def _meet(self, first: ScriptRounds, _: list[float]) -> bool:
        if not self._has_checked_optimisers:
            self._has_checked_optimisers = True
            self._state.warn_of_others(first.optimisers_in_use)
        return on_device.meet(first, self.epoch).is_stored

    def _store(self) -> None:
        # A resume repeats the last epoch, since the code after the loop may read variables that it sets.
        if self.epoch >= self._num_epochs:
            return
        group = self._rounds.group
        kept = self._on_first_rank(lambda first, _: first.stored.epochs.make_room(self.epoch))
        self._files.keep_only(kept, group.rank)
        state = self._state.read() | {"num_ranks": group.size}
        is_written = try_to_write(self._files.of(self.epoch, group.rank), state)
        self._on_first_rank(
            lambda first, each: first.store_epoch(self.epoch) if all(each) else None, is_written
        )

    def _on_first_rank(self, run: Callable[[ScriptRounds, list[float]], object], value: float = 0) -> Any:  # noqa: ANN401
        return self._rounds.on_first_rank("the next epoch of peer.epochs()", run, float(value))
