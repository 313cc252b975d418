"""Remembers over which devices a site has summed its updates, also across restarts.

A resumed run repeats rounds bit for bit. The difference between two sums with the same updates would reveal
the update of a device that is in only one of them.
"""

from collections.abc import Collection
from dataclasses import dataclass, field
from hashlib import sha256
from pathlib import Path

import torch

from node.host.pieces import in_pieces
from protocol.host.notes import warn
from protocol.host.storage.files import flush

SUMS = "sums.txt"
"""Its file in the record of a site. Each line has the hash of an update, its round and the devices."""


@dataclass
class SumLedger:
    """The updates that one device has masked."""

    file: Path | None
    _members: dict[str, str] = field(default_factory=dict)
    """The devices with whose updates each one was summed, by its hash."""
    _rounds: set[tuple[str, str]] = field(default_factory=set)

    @classmethod
    def open(cls, folder: Path | None) -> "SumLedger":
        """Return the ledger in the record of a site; without a folder, it lasts as long as the process."""
        ledger = cls(folder / SUMS if folder else None)
        if ledger.file and ledger.file.exists():
            for line in ledger.file.read_text(encoding="ascii", errors="replace").splitlines():
                if len(words := line.split()) == 3:  # a full disk may have cut a line short
                    ledger._remember(*words)
        return ledger

    def is_repeated(self, digest: str, round_: int) -> bool:
        """Say whether an update has been masked in this round before."""
        return (digest, str(round_)) in self._rounds

    def admit(self, digest: str, round_: int, members: Collection[int], *, are_all: bool) -> bool:
        """Record that an update is about to be masked; False if it must not be summed over these devices.

        are_all: whether no device is missing. Only such a sum may go on if the record cannot be written.
        """
        names = ",".join(map(str, sorted(members)))
        if self._members.get(digest, names) != names:
            return False
        if self.file and not self.is_repeated(digest, round_):
            try:
                with self.file.open("a", encoding="ascii") as stream:
                    stream.write(f"\n{digest} {round_} {names}")
                flush(self.file)  # a power failure makes a site repeat rounds
            except OSError as error:
                warn(
                    f"the record of secure sums cannot be written ({error.strerror}), so they need all sites"
                )
                if not are_all:
                    return False
        self._remember(digest, str(round_), names)
        return True

    def _remember(self, digest: str, round_: str, names: str) -> None:
        self._members.setdefault(digest, names)
        self._rounds.add((digest, round_))


def digest_of(x: torch.Tensor) -> str:
    """Return the hash of a model; it stays on the device."""
    digest = sha256()
    for (piece,) in in_pieces(x.detach()):
        digest.update(piece.cpu().numpy().data)
    return digest.hexdigest()[:32]
