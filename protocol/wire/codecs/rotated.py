"""Differences with 1, 2 or 4 bits per number, after a random rotation.

A block d of 256 differences becomes z = H (s * d), with random signs s and the orthonormal Hadamard matrix H.
Whatever d is, z is close to Gaussian, so one uniform quantiser suits it. Its levels are odd multiples of half
a step; the step is the root mean square of the block times the factor with the least squared error.

    body     per block 32, 64 or 128 bytes: the numbers of the levels, the first one in the lowest bits
    trailer  per block step / 32 as bfloat16, then the stamp, then room for a CRC-32

Sources: Suresh et al., "Distributed mean estimation with limited communication", ICML 2017, for the rotation;
Max, "Quantizing for minimum distortion", IRE Trans. Information Theory 6(1), 1960, for the steps.
"""

from dataclasses import dataclass
from functools import cache, cached_property, reduce
from math import gcd

import numpy as np

from protocol.arrays import Bytes, Float32s
from protocol.errors import BadInput
from protocol.wire.codecs.differences import STAMP_BYTES, DifferenceLayout, Drawn

BLOCK_VALUES = 256
STEP_OVER_RMS = {1: 1.596, 2: 0.996, 4: 0.335}
_SIDE = 16
_H16 = reduce(np.kron, [np.array([[1, 1], [1, -1]], dtype=np.float32)] * 4)
_BATCH_BLOCKS = 384
"""Blocks that pass all stages together, so that they stay in the processor's cache."""
_OPERATIONS = 4 * _SIDE + 6
"""Per number, in either direction: two products with a 16 x 16 matrix, and six passes."""


@dataclass(frozen=True)
class RotatedLayout(DifferenceLayout):
    """Packets of whole blocks; the last block of a frame is filled up with zeros."""

    bits: int = 2
    step_margin = 8
    """By design, steps are as large as the typical difference, which is the value itself when a memory begins
    at zero. Later frames correct the error."""

    def __post_init__(self) -> None:
        if not self.scales_per_packet:
            least = self.least_packet_bytes(self.bits, checked=self.checked)
            raise BadInput(
                f"codec.packet_bytes = {self.packet_bytes}: too small for a block of {BLOCK_VALUES} numbers "
                f"with codec.bits = {self.bits}; use at least {least}"
            )
        super().__post_init__()

    @staticmethod
    def least_packet_bytes(bits: int, *, checked: bool) -> int:
        """Return the size of a packet with one block."""
        return BLOCK_VALUES * bits // 8 + 2 + STAMP_BYTES + 4 * checked

    @cached_property
    def _block_bytes(self) -> int:
        return BLOCK_VALUES * self.bits // 8

    @cached_property
    def _num_blocks(self) -> int:
        return -(-self.num_values // BLOCK_VALUES)

    @cached_property
    def scales_per_packet(self) -> int:
        """Blocks in a full packet."""
        return self.room_bytes // (self._block_bytes + 2)

    @cached_property
    def block_values(self) -> int:
        """Numbers that share a rotation and a step."""
        return BLOCK_VALUES

    @cached_property
    def values_per_packet(self) -> int:
        """Numbers in a full packet."""
        return self.scales_per_packet * BLOCK_VALUES

    @cached_property
    def trailer_dtype(self) -> np.dtype[np.void]:
        """Record that follows the slice of each packet."""
        return np.dtype([("scale", "<u2", (self.scales_per_packet,)), *self.common_fields])

    @cached_property
    def slice_bytes(self) -> int:
        """Body bytes of a full packet."""
        return self.scales_per_packet * self._block_bytes

    @cached_property
    def body_bytes(self) -> int:
        """Bytes of all blocks."""
        return self._num_blocks * self._block_bytes

    @cached_property
    def content_bits(self) -> int:
        """Bits of the numbers, without the zeros that fill the last block."""
        return self.num_values * self.bits

    @property
    def settling_steps(self) -> int:
        """Each packet leaves 60, 34 or 11 % of the difference; so many leave less than 1 %."""
        return {1: 10, 2: 5, 4: 3}[self.bits]

    def quantisation_steps(self, payload: Bytes) -> Float32s:
        """Return the step of each block, shape (num_packets, scales_per_packet)."""
        with np.errstate(over="ignore"):
            return _from_bfloat16(self.trailers(payload)["scale"]) * np.float32(32)

    def num_operations(self, num_neighbours: int) -> float:
        """Return the operations of one rotation, and of one back for the own frame and each neighbour's."""
        return (2 + num_neighbours) * _OPERATIONS * self._num_blocks * BLOCK_VALUES

    def draw(self, rng: np.random.Generator) -> Drawn:
        """Return the 256 signs, once for each block of a batch: numpy multiplies equal shapes faster."""
        signs = (2 * rng.integers(2, size=BLOCK_VALUES) - 1).astype(np.float32)
        return np.tile(signs, (min(_BATCH_BLOCKS, self._num_blocks), 1))

    def compress(self, x: Float32s, memory: Float32s, drawn: Drawn, payload: Bytes) -> None:
        """Rotate and quantise x - memory; a block that is not finite gets an infinite step."""
        body, num_levels = payload[: self.body_bytes].reshape(self._num_blocks, -1), 2**self.bits
        scales = np.zeros(self.num_packets * self.scales_per_packet, dtype=np.uint16)
        room = np.empty((2, min(_BATCH_BLOCKS, self._num_blocks), BLOCK_VALUES), dtype=np.float32)
        with np.errstate(over="ignore", invalid="ignore"):  # a diverged model
            for blocks, values in self._batches:
                d, spare = room[:, : blocks.stop - blocks.start]
                given = x[values]
                np.subtract(given, memory[values][: len(given)], out=d.reshape(-1)[: len(given)])
                d.reshape(-1)[len(given) :] = 0
                rms = np.sqrt(np.vecdot(d, d)) / _SIDE
                step = rms * np.float32(STEP_OVER_RMS[self.bits] / 32)
                scales[blocks] = _to_bfloat16(np.asarray(step, dtype=np.float32))
                d *= drawn[: len(d)]
                _hadamard_(d, spare)  # 16 z
                steps = _from_bfloat16(scales[blocks]) * np.float32(32 * _SIDE)
                d *= (1 / np.where(steps > 0, steps, np.float32(1)))[:, None]
                d += np.float32(num_levels / 2)
                body[blocks] = _pack(d.clip(0, num_levels - 1, out=d).astype(np.uint8), self.bits)
        self.trailers(payload)["scale"] = scales.reshape(self.num_packets, -1)

    def expand(self, payload: Bytes, memory: Float32s, drawn: Drawn, out: Float32s) -> None:
        """Rotate the levels back. They are small integers, so the products are exact in any order."""
        body = payload[: self.body_bytes].reshape(self._num_blocks, -1)
        scales = _from_bfloat16(self.trailers(payload)["scale"].reshape(-1))
        room = np.empty((2, min(_BATCH_BLOCKS, self._num_blocks), BLOCK_VALUES), dtype=np.float32)
        with np.errstate(over="ignore", invalid="ignore"):  # the step of a diverged model
            for blocks, values in self._batches:
                q, spare = room[:, : blocks.stop - blocks.start]
                levels = q.reshape(len(q), self._block_bytes, -1)
                _levels(self.bits).take(body[blocks], axis=0, out=levels, mode="wrap")
                _hadamard_(q, spare)
                q *= drawn[: len(q)]
                q *= scales[blocks, None]
                flat = q.reshape(-1)
                out[values] = np.add(memory[values], flat, out=flat)  # only a copy writes without reading

    @cached_property
    def _batches(self) -> list[tuple[slice, slice]]:
        """The blocks of each batch, and their numbers."""
        starts = range(0, self._num_blocks, _BATCH_BLOCKS)
        spans = [(start, min(start + _BATCH_BLOCKS, self._num_blocks)) for start in starts]
        return [(slice(a, b), slice(a * BLOCK_VALUES, b * BLOCK_VALUES)) for a, b in spans]


def _hadamard_(blocks: Float32s, spare: Float32s) -> None:
    """Multiply each row by Sylvester's matrix of 256 x 256 signs, the Kronecker square of that of 16 x 16."""
    squares, between = blocks.reshape(-1, _SIDE, _SIDE), spare.reshape(-1, _SIDE, _SIDE)
    # Tall matrices are faster; at this height BLAS libraries start no threads yet.
    tall = (-1, _SIDE * gcd(len(blocks), 32), _SIDE)
    np.matmul(blocks.reshape(tall), _H16, out=spare.reshape(tall))
    np.matmul(_H16, between, out=squares)


def _pack(codes: Bytes, bits: int) -> Bytes:
    """Join the codes of each row to bytes: one product moves all codes of a word into its highest byte."""
    per_byte = 8 // bits
    words, top = codes.view(f"<u{per_byte}"), 8 * (per_byte - 1)
    words *= sum(1 << (top - (8 - bits) * k) for k in range(per_byte))
    words >>= top
    return words.astype(np.uint8)


@cache
def _levels(bits: int) -> Float32s:
    """Return the odd integers that each byte stands for, shape (256, 8 / bits)."""
    codes = np.arange(256)[:, None] >> np.arange(0, 8, bits) & (2**bits - 1)
    return np.array(2 * codes + 1 - 2**bits, dtype=np.float32)


def _to_bfloat16(x: Float32s) -> Drawn:
    bits = np.where(np.isnan(x), np.float32(np.inf), x).view(np.uint32)
    return (bits + 0x8000) >> 16


def _from_bfloat16(upper: Drawn) -> Float32s:
    x: Float32s = (upper.astype(np.uint32) << 16).view(np.float32)
    return x
