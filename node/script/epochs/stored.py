"""The epochs that a device has stored, and which of them the other devices may still need."""

from collections.abc import Collection
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from time import monotonic

from protocol.host.storage.run_files import CHECKPOINTS

STOP_WALL_S = 60.0
"""The loss of a device may be the beginning of a stop of all. Its epochs are kept for so long after it."""
ALL_CUT = -1


@dataclass(frozen=True)
class EpochFiles:
    """Each epoch has a file for each rank, and one for the device, which is written last."""

    folder: Path
    device: int

    def of(self, epoch: int | str, rank: int | None = None) -> Path:
        """Return the file of a rank after so many epochs, or that of the device."""
        part = "" if rank is None else f".rank-{rank}"
        return self.folder / CHECKPOINTS / f"device-{self.device}-epoch-{epoch}{part}.safetensors"

    @property
    def finished(self) -> Path:
        """An empty file that marks the epochs of a script that has finished."""
        return self.folder / CHECKPOINTS / f"device-{self.device}-finished"

    def existing(self) -> dict[int, list[Path]]:
        """Return the files of each epoch, the oldest first."""
        found: dict[int, list[Path]] = {}
        for file in (self.folder / CHECKPOINTS).glob(self.of("*").name):
            epoch = file.name.partition(".")[0].rpartition("-")[2]
            if epoch.isdecimal():
                found.setdefault(int(epoch), []).append(file)
        return dict(sorted(found.items()))

    def keep_only(self, epochs: Collection[int], rank: int | None = None) -> None:
        """Delete the files of a rank, or of the device, for all other epochs."""
        for epoch in self.existing().keys() - set(epochs):
            _delete(self.of(epoch, rank))


@dataclass
class StoredEpochs:
    """What the first rank of a device knows about its epochs."""

    files: EpochFiles | None = None
    """None if the run cannot be continued."""
    numbers: list[int] = field(default_factory=list)
    """The epochs from which this process may continue, in ascending order."""
    is_used: bool = False
    """Whether the script has called `peer.epochs`."""
    is_common: bool = False
    """Whether all devices have the newest one, and the script has yet to load it."""
    lacks_common: bool = False
    _cut: int = 0
    _spared: Collection[int] = ()
    _spared_until_s: float = 0.0

    @property
    def newest(self) -> int:
        """The newest epoch, or 0."""
        return max(self.numbers, default=0)

    def note_cut(self, cut: int) -> None:
        """Note the edges that a meeting has left out, or ALL_CUT if a stop has ended it."""
        if not cut:
            self._spared_until_s = 0.0
        elif cut & ~self._cut and not self._is_sparing:
            self._spared = {*self.numbers, 1}  # with epoch 1, the run can return to its start
            self._spared_until_s = monotonic() + STOP_WALL_S
        self._cut = cut

    @property
    def _is_sparing(self) -> bool:
        return monotonic() < self._spared_until_s

    def make_room(self, next_epoch: int) -> list[int]:
        """Give up the epochs that nobody needs, and return the others. All living devices have the last."""
        earlier = [epoch for epoch in self.numbers if epoch < next_epoch]
        spared = self._spared if self._is_sparing else ()
        self.numbers = [epoch for epoch in earlier if epoch == earlier[-1] or epoch in spared]
        return self.delete_others()

    def delete_others(self) -> list[int]:
        """Delete the device's files of epochs from which it cannot continue; return those that remain."""
        assert self.files is not None
        self.files.keep_only(self.numbers)
        _delete(self.files.finished)
        return self.numbers

    def finish(self) -> None:
        """Delete the epochs of a finished site, or only mark them if a lost device may need them."""
        if self.files is None or not (existing := self.files.existing()):
            return
        if self._is_sparing:
            with suppress(OSError):
                self.files.finished.touch()
            return
        for files in existing.values():
            for file in files:
                _delete(file)


def _delete(file: Path) -> None:
    with suppress(OSError):
        file.unlink()
