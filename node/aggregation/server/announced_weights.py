"""The weights of a server whose clients may join late, so that their samples are unknown at the start."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import overload

from protocol.wire.messages.from_coordinator import Neighbour


@dataclass(frozen=True)
class AnnouncedWeights(Sequence[float]):
    """The factor by which each device scales its updates, as it has announced when it joined."""

    own: float
    clients: Mapping[int, Neighbour]
    """The server's neighbours, which change when a client joins."""

    def __len__(self) -> int:
        return 1 + len(self.clients)

    @overload
    def __getitem__(self, device: int) -> float: ...
    @overload
    def __getitem__(self, device: slice) -> list[float]: ...
    def __getitem__(self, device: int | slice) -> float | list[float]:
        devices = range(len(self))[device]
        if isinstance(devices, range):
            return [self[one] for one in devices]
        return self.clients[devices].update_weight if devices else self.own
