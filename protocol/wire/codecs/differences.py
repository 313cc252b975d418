"""Packets that carry the compressed difference between a vector and a memory that both ends hold.

Each packet has a stamp in its trailer, which names the memory that it refers to. protocol/link/memory.py
keeps the memories; the formats are in rotated.py and sparse.py.
"""

from abc import ABC, abstractmethod
from dataclasses import dataclass
from functools import cached_property
from typing import Any, TypeAlias

import numpy as np
import numpy.typing as npt

from protocol.arrays import Bytes, Float32s
from protocol.wire.codecs.codec import Layout

STAMP_BYTES = 4
Drawn: TypeAlias = npt.NDArray[Any]
"""Random numbers of a gossip step, the same on all devices."""


@dataclass(frozen=True)
class DifferenceLayout(Layout, ABC):
    """Layout and compressor of such packets. Memories are flat, and padded to whole packets."""

    @cached_property
    def has_scales(self) -> bool:
        """Whether packets have the scales of an 8-bit format: never."""
        return False

    @property
    def room_bytes(self) -> int:
        """Bytes of a packet without stamp and checksum."""
        return self.packet_bytes - STAMP_BYTES - 4 * self.checked

    @property
    def common_fields(self) -> list[tuple[str, str, tuple[int, ...]]]:
        """The end of every trailer."""
        return [("stamp", "<u4", ()), *([("crc", "<u4", ())] if self.checked else [])]

    @property
    @abstractmethod
    def settling_steps(self) -> int:
        """Packets after which a memory that began at zero is within a few percent of the vector."""

    @abstractmethod
    def num_operations(self, num_neighbours: int) -> float:
        """Return the arithmetic operations to compress a frame, and to expand it and the neighbours' ones."""

    @abstractmethod
    def draw(self, rng: np.random.Generator) -> Drawn:
        """Return the random numbers of a gossip step."""

    @abstractmethod
    def compress(self, x: Float32s, memory: Float32s, drawn: Drawn, payload: Bytes) -> None:
        """Write x - memory into a payload, all but the stamps; x has the shape (num_values,)."""

    @abstractmethod
    def expand(self, payload: Bytes, memory: Float32s, drawn: Drawn, out: Float32s) -> None:
        """Write memory plus the difference in a payload to out, with the same bits on every host."""
