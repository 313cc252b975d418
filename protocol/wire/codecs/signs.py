"""Sparse signs: the k largest values of each block, as their signs, their positions and one scale.

Positions have the Elias-Fano code, whose length does not depend on them, so all frames have one size. A
packet has whole blocks, and decodes without any other. A block is a string of bits, padded to whole bytes:

    scale  16 bits: the mean magnitude of the chosen values, as bfloat16
    signs  k bits
    low    L planes of k bits: the low bits of the ascending positions p, with L = floor(log2(1 / share))
    high   k + ((n - 1) >> L) bits for n values, of which those at i + (p_i >> L) are set

Zeros have no sign, so a block may carry fewer than k values. The trailer of a packet has a checksum of the
parameters to which its update applies, then room for a CRC-32.
"""

from bisect import bisect_right
from collections.abc import Iterator
from dataclasses import dataclass
from functools import cached_property
from math import ceil, log2
from typing import NamedTuple

import numpy as np
import numpy.typing as npt

from protocol.arrays import Bytes, Float32s, Int64s
from protocol.errors import FrameError
from protocol.wire.codecs.codec import Layout

MAX_BLOCK_VALUES = 4096
BATCH_VALUES = 2**18
"""Values that are coded at once. This bounds the temporaries, and keeps them in the processor's cache."""
_SCALE_BYTES, _INFINITE_SCALE = 2, 0x7F80
_OPERATIONS_PER_VALUE, _OPERATIONS_PER_SIGN = 12, 20
"""For error feedback, checksum and a partial sort; to code or decode a position, and apply its value."""


class Batch(NamedTuple):
    """Consecutive blocks of one size."""

    values: slice
    payload: slice
    packets: Int64s
    """The packet of each block."""


class Entries(NamedTuple):
    """The non-zero values of a batch."""

    positions: Int64s
    """Ascending, from the start of the batch."""
    values: Float32s
    refused: npt.NDArray[np.bool_]
    """Blocks that have no entries because they are damaged or not finite."""


@dataclass(frozen=True)
class SignLayout(Layout):
    """Packets of the kind `sparse_signs`."""

    share: float = 1 / 32

    @property
    def has_scales(self) -> bool:
        """Whether trailers have the scales of an 8-bit format: never."""
        return False

    @cached_property
    def trailer_dtype(self) -> np.dtype[np.void]:
        """Record that follows the blocks of each packet."""
        return np.dtype([("model", "<u2"), *[("crc", "<u4")] * self.checked])

    @cached_property
    def blocks_per_packet(self) -> int:
        """The fewest blocks that fill a packet."""
        return -(-self._room_bytes // self._block_bytes(MAX_BLOCK_VALUES))

    @cached_property
    def block_values(self) -> int:
        """Values in a block; the last block of a frame may have fewer."""
        room_bytes = self._room_bytes // self.blocks_per_packet
        return bisect_right(range(1, MAX_BLOCK_VALUES + 1), room_bytes, key=self._block_bytes)

    @cached_property
    def values_per_packet(self) -> int:
        """Values that a full packet covers."""
        return self.blocks_per_packet * self.block_values

    @cached_property
    def slice_bytes(self) -> int:
        """Body bytes of a full packet."""
        return self._bytes_before(self.values_per_packet)

    @cached_property
    def body_bytes(self) -> int:
        """Bytes of all blocks."""
        return self._bytes_before(self.num_values)

    @cached_property
    def content_bits(self) -> int:
        """Bits of the signs and their positions."""
        return 8 * (self.body_bytes - _SCALE_BYTES * -(-self.num_values // self.block_values))

    def num_operations(self, num_neighbours: int) -> float:
        """Return the arithmetic operations to compress an update, and to apply it and the neighbours'."""
        per_sign = (2 + num_neighbours) * _OPERATIONS_PER_SIGN
        return self.num_values * (_OPERATIONS_PER_VALUE + self.share * per_sign)

    def batches(self) -> Iterator[Batch]:
        """Yield all blocks of a frame in order."""
        size = self.block_values
        starts = sorted(
            {*range(0, self.num_values, BATCH_VALUES // size * size), self.num_values // size * size}
        )
        for start, stop in zip(starts, [*starts[1:], self.num_values], strict=True):
            if start < stop:
                payload = slice(self._bytes_before(start), self._bytes_before(stop))
                yield Batch(
                    slice(start, stop), payload, np.arange(start, stop, size) // self.values_per_packet
                )

    def write(self, values: Float32s, batch: Batch, payload: Bytes) -> Entries:
        """Compress the values of a batch into the payload of its frame; return what `read` will find."""
        rows, low = values.reshape(len(batch.packets), -1), self._low_bits
        num_blocks, size = rows.shape
        k = self._num_sent(size)
        positions, scales = _select(rows, k)
        counts = np.diff(np.searchsorted(positions, size * np.arange(num_blocks + 1)))
        used, blocks = np.arange(k) < counts[:, None], np.arange(num_blocks).repeat(counts)
        places, is_negative = np.zeros(used.shape, dtype=np.uint16), values[positions] < 0
        places[used] = positions - size * blocks
        records = payload[batch.payload].reshape(num_blocks, -1)
        bits = np.zeros((num_blocks, 8 * (records.shape[1] - _SCALE_BYTES)), dtype=np.uint8)
        bits[:, :k][used] = is_negative
        for plane in range(low):
            bits[:, (1 + plane) * k : (2 + plane) * k] = places >> plane & 1
        bits[blocks, ((places >> low) + np.arange((1 + low) * k, (2 + low) * k))[used]] = 1
        records[:, :_SCALE_BYTES] = scales.view(np.uint8).reshape(num_blocks, -1)
        records[:, _SCALE_BYTES:] = np.packbits(bits, axis=1)
        return Entries(positions, _signed(scales.repeat(counts), is_negative), scales == _INFINITE_SCALE)

    def read(self, payload: Bytes, batch: Batch, arrived: npt.NDArray[np.bool_]) -> Entries:
        """Decode a batch from the packets that have arrived; raises FrameError for a wrong length."""
        if len(payload) != self.payload_bytes:
            raise FrameError(f"has {len(payload)} bytes instead of {self.payload_bytes}")
        num_blocks, low = len(batch.packets), self._low_bits
        size = (batch.values.stop - batch.values.start) // num_blocks
        records, k = payload[batch.payload].reshape(num_blocks, -1), self._num_sent(size)
        scales = records[:, :_SCALE_BYTES].copy().view("<u2").ravel()
        bits = np.unpackbits(records[:, _SCALE_BYTES:], axis=1)
        high = bits[:, (1 + low) * k :]
        counts = high.sum(axis=1, dtype=np.uint16).astype(np.int64)
        refused = (counts > k) | (scales >= _INFINITE_SCALE)  # larger ones are NaN or negative
        high[refused], counts[refused] = 0, 0
        used, places = np.arange(k) < counts[:, None], np.zeros((num_blocks, k), dtype=np.int32)
        places[used] = np.flatnonzero(high.view(np.bool_))
        places -= np.add.outer(high.shape[1] * np.arange(num_blocks), np.arange(k))
        places *= used
        for plane in range(low, 0, -1):
            places <<= 1
            places |= bits[:, plane * k : (plane + 1) * k]
        is_negative = bits[:, :k].view(np.bool_)
        wrong = (places >= size) | (~used & (is_negative | (places != 0)))
        wrong[:, 1:] |= used[:, 1:] & (places[:, 1:] <= places[:, :-1])
        refused |= wrong.any(axis=1)
        used &= (arrived[batch.packets] & ~refused)[:, None]
        positions = places + size * np.arange(num_blocks)[:, None]
        values = _signed(scales[:, None], is_negative)
        return Entries(positions[used], values[used], refused & arrived[batch.packets])

    @property
    def _room_bytes(self) -> int:
        return self.packet_bytes - self.trailer_dtype.itemsize

    @cached_property
    def _low_bits(self) -> int:
        return int(log2(1 / self.share))

    def _num_sent(self, size: int) -> int:
        return ceil(round(size * self.share, 6))  # 30 * 0.1 is above 3

    def _block_bytes(self, size: int) -> int:
        num_bits = (2 + self._low_bits) * self._num_sent(size) + (size - 1 >> self._low_bits)
        return _SCALE_BYTES + -(-num_bits // 8) if size else 0

    def _bytes_before(self, position: int) -> int:
        num_blocks, rest = divmod(position, self.block_values)
        return num_blocks * self._block_bytes(self.block_values) + self._block_bytes(rest)


def _select(rows: Float32s, k: int) -> tuple[Int64s, npt.NDArray[np.uint16]]:
    """Return the flat positions of the k largest non-zero magnitudes in each row, and each row's scale."""
    # As integers, magnitudes keep their order, NaN is the largest, and subnormal numbers are not slow.
    magnitudes = rows.view(np.int32) & np.int32(0x7FFFFFFF)
    largest = np.partition(magnitudes, -k, axis=1)[:, -k:]
    least, counts = np.maximum(largest[:, :1], 1), np.count_nonzero(largest, axis=1)
    chosen = magnitudes >= least
    if np.count_nonzero(chosen) > counts.sum():  # of equal values, the first ones are sent
        for row in np.flatnonzero(chosen.sum(axis=1, dtype=np.uint16) > k):
            ties = np.flatnonzero(magnitudes[row] == least[row])
            chosen[row, ties[np.count_nonzero(largest[row] == least[row]) :]] = False
    with np.errstate(invalid="ignore"):
        means = largest.view(np.float32).sum(axis=1, dtype=np.float64) / np.maximum(counts, 1)
    bits = means.astype(np.float32).view(np.uint32)
    scales = ((bits + 0x7FFF + (bits >> 16 & 1)) >> 16).astype("<u2")  # to nearest, ties to even
    has_diverged = scales >= _INFINITE_SCALE
    chosen[has_diverged], scales[has_diverged] = False, _INFINITE_SCALE
    return np.flatnonzero(chosen), scales


def _signed(scales: npt.NDArray[np.uint16], is_negative: npt.NDArray[np.bool_]) -> Float32s:
    return (scales.astype(np.uint32) << 16 | is_negative.astype(np.uint32) << 31).view(np.float32)
