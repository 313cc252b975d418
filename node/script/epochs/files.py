"""The files in which a device keeps the ends of its last epochs. They never leave its host."""

from collections.abc import Collection
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from protocol.host.storage.run_files import CHECKPOINTS


@dataclass(frozen=True)
class EpochFiles:
    """Each epoch has a file for each rank, and one for the device, which is written last."""

    folder: Path
    device: int

    def of(self, epoch: int, rank: int | None = None) -> Path:
        """Return the file of a rank after so many epochs, or that of the device."""
        part = "" if rank is None else f".rank-{rank}"
        return self.folder / CHECKPOINTS / f"device-{self.device}-epoch-{epoch}{part}.safetensors"

    def existing(self) -> dict[int, list[Path]]:
        """Return the files of each epoch, the oldest first."""
        found: dict[int, list[Path]] = {}
        for file in (self.folder / CHECKPOINTS).glob(f"device-{self.device}-epoch-*.safetensors"):
            epoch = file.name.partition(".")[0].rpartition("-")[2]
            if epoch.isdecimal():
                found.setdefault(int(epoch), []).append(file)
        return dict(sorted(found.items()))

    def keep_only(self, epochs: Collection[int]) -> None:
        """Delete the files of all other epochs."""
        for epoch, files in self.existing().items():
            for file in () if epoch in epochs else (self.of(epoch), *files):
                with suppress(OSError):
                    file.unlink()
