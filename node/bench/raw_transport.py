"""Times the bytes of a round over gloo and copied in memory, with nothing else: limits to compare with."""

import os
from datetime import timedelta
from pathlib import Path
from typing import Protocol, cast

import numpy as np
import torch
from torch.distributed import FileStore, PrefixStore, ProcessGroupGloo, Work  # type: ignore[attr-defined]

from node.host.addresses import interface_of

WAIT_WALL_S = 600.0


class Group(Protocol):
    """Methods of a gloo process group that torch's type stubs lack."""

    def send(self, tensors: list[torch.Tensor], rank: int, tag: int) -> Work:
        """Start to send."""

    def recv(self, tensors: list[torch.Tensor], rank: int, tag: int) -> Work:
        """Start to receive."""


class RawTransport:
    """One device's two links on a ring, each a gloo group of two processes, and two buffers to copy into."""

    def __init__(self, groups: list[tuple[Group, int]], x: torch.Tensor) -> None:
        self._groups = groups
        self._x = x
        self._heard = [torch.empty_like(x) for _ in groups]
        self._copies = [np.empty(x.shape, dtype=np.float32) for _ in groups]

    @classmethod
    def connect(cls, device: int, num_devices: int, store: Path, x: torch.Tensor) -> "RawTransport":
        """Connect to both neighbours through a file that all devices share, and try each method once.

        x, shape (num_values,): the vector to send, with its values at the time of sending.
        """
        os.environ["GLOO_SOCKET_IFNAME"] = interface_of("127.0.0.1")
        keys = FileStore(str(store), num_devices)
        groups = []
        # Link i joins devices i and i + 1. Each end waits for the other, so all devices use the same order.
        for link in sorted({device, (device - 1) % num_devices}):
            rank = 0 if link == device else 1
            own_keys, patience = PrefixStore(str(link), keys), timedelta(seconds=WAIT_WALL_S)
            group = ProcessGroupGloo(own_keys, rank, 2, patience)
            groups.append((cast(Group, group), 1 - rank))
        transport = cls(groups, x)
        transport.gloo()
        transport.copy()
        return transport

    def gloo(self) -> None:
        """Send x to both neighbours and receive theirs."""
        works = [group.send([self._x], peer, 0) for group, peer in self._groups]
        works += [
            group.recv([heard], peer, 0)
            for (group, peer), heard in zip(self._groups, self._heard, strict=True)
        ]
        for work in works:
            work.wait()

    def copy(self) -> None:
        """Copy x once for each neighbour."""
        for copy in self._copies:
            np.copyto(copy, self._x.numpy())
