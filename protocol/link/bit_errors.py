"""Digital channel: bits flip, and packets that fail their CRC are erased.

The number of bit errors per packet is drawn first, then their positions. So the cost depends on the number of
errors, not on the number of bits.

Whether a packet passes its CRC depends only on the flipped bits, since a CRC is affine over GF(2):

    crc(a ^ e) ^ crc(a) = crc(e) ^ crc(0)    for all a of one length

So no CRC is ever computed over parameters.
"""
# See docs/decisions/radio.md#bit-errors

import zlib
from collections.abc import Iterator
from dataclasses import dataclass
from functools import lru_cache
from itertools import pairwise
from math import inf
from typing import NamedTuple

import numpy as np
import numpy.typing as npt

from protocol.arrays import Bytes, Floats
from protocol.wire.codecs.codec import Layout, Selection

Counts = npt.NDArray[np.int64]
Mask = npt.NDArray[np.bool_]

SURE_ERRORS, SURE_PACKET_BITS = 3, 91_607
"""CRC-32 finds all patterns of up to so many errors in packets of up to so many bits (Koopman, "32-bit cyclic
redundancy codes for Internet applications", DSN 2002)."""

# Packets with errors are processed in groups that need about this much memory each.
_GROUP_BYTES = 1 << 20
# Memory per bit error while positions are drawn: several 8-byte indices.
_ERROR_BYTES = 80


@dataclass(frozen=True)
class BitErrors:
    """Failed packets in ascending order, with one row of bytes each; its set bits are the bit errors."""

    packets: Counts
    bits: Bytes

    def apply(self, payload: Bytes, layout: Layout) -> Selection:
        """Return the packets as they were received, given the payload as it was sent."""
        return layout.scatter(layout.gather(payload, self.packets) ^ self.bits, self.packets)


class Reception(NamedTuple):
    """Result of a transmission: whether each packet is `intact`, shape (num_packets,), and the bit errors."""

    intact: Mask
    bit_errors: int
    bad: tuple[BitErrors, ...] = ()
    """Bit errors of the packets that failed their CRC; empty unless keep was set."""
    sinr: float = inf
    """The linear SINR, as a mean over the packets; infinite if the link has none."""

    @property
    def num_corrupted(self) -> int:
        """Number of packets that failed their CRC."""
        return len(self.intact) - int(np.count_nonzero(self.intact))

    def only(self, clear: Mask) -> "Reception":
        """Return the reception if nothing arrives of the packets that are not clear, not even wrong bits."""
        kept = [(flips, clear[flips.packets]) for flips in self.bad]
        bad = tuple(BitErrors(flips.packets[rows], flips.bits[rows]) for flips, rows in kept if rows.any())
        return Reception(self.intact & clear, self.bit_errors, bad, self.sinr)


def receive(layout: Layout, ber: Floats, rng: np.random.Generator, *, keep: bool = False) -> Reception:
    """Apply random bit errors at rates ber, shape (num_packets,) or (1,), and check every CRC."""
    counts = _count_errors(layout, ber, rng)
    if not keep and 8 * layout.packet_bytes <= SURE_PACKET_BITS and counts.max() <= SURE_ERRORS:
        return Reception(counts == 0, int(counts.sum()))  # wherever the errors are
    return apply_errors(layout, counts, rng, keep=keep)


def _count_errors(layout: Layout, ber: Floats, rng: np.random.Generator) -> Counts:
    """Draw the bit errors of each packet. From scalars, NumPy draws the same numbers twice as fast."""
    bits = layout.packet_bits
    if ber.shape != (1,) or layout.num_exact:
        return rng.binomial(bits, ber)
    counts = np.empty_like(bits)
    counts[:-1] = rng.binomial(bits[0], ber[0], size=layout.num_packets - 1)
    counts[-1] = rng.binomial(bits[-1], ber[0])
    return counts


def apply_errors(
    layout: Layout, counts: Counts, rng: np.random.Generator, *, keep: bool = False
) -> Reception:
    """Flip counts[k] bits of packet k, shape (num_packets,), and check every CRC; keep: return the flips too.

    The result is that of a real CRC-32 over slice, scale and checksum (the tests compute it). An error that
    the checksum misses (about 1 in 2^32) counts as intact, as in reality. What is then mixed are the bytes as
    sent.
    """
    assert layout.checked
    intact = np.ones(layout.num_packets, dtype=np.bool_)
    bad, packet_bytes = [], layout.row_bytes
    for packets in _groups(counts, layout):
        flips = draw_flips(counts[packets], layout.packet_bits[packets], rng, num_bytes=packet_bytes)
        survived = _passes_crc(flips, layout.packet_bits[packets] >> 3)
        intact[packets] = survived
        if keep and not survived.all():
            bad.append(BitErrors(packets[~survived], flips[~survived, :packet_bytes]))
    return Reception(intact, int(counts.sum()), tuple(bad))


def draw_flips(counts: Counts, packet_bits: Counts, rng: np.random.Generator, *, num_bytes: int) -> Bytes:
    """Draw the bits that flip: counts[k] of packet_bits[k], uniformly among all such subsets.

    Returns a row of at least num_bytes for each packet; its set bits are the flips. Positions that were drawn
    twice are drawn again until all are distinct. That is sequential sampling without replacement, so no
    subset is preferred.
    """
    # Whole words, in which set bits are counted fastest.
    words = np.zeros((len(counts), -(-num_bytes // 8)), dtype=np.uint64)
    flips, rows, missing = words.view(np.uint8), np.arange(len(counts)), counts
    while missing.any():
        row = np.repeat(rows, missing)
        bit = rng.integers(packet_bits[row])
        positions = row * flips.shape[1] + (bit >> 3)
        np.bitwise_or.at(flips.reshape(-1), positions, np.uint8(1) << (bit & 7).astype(np.uint8))
        missing = counts - np.bitwise_count(words).sum(axis=1, dtype=np.int64)
    return flips


def _groups(counts: Counts, layout: Layout) -> Iterator[Counts]:
    """Yield the packets with errors in order, in groups of about _GROUP_BYTES of memory."""
    touched = np.flatnonzero(counts)
    if not len(touched):
        return
    packet_bytes = 2 * layout.row_bytes  # as gathered, and as a payload
    needed = np.cumsum(_ERROR_BYTES * counts[touched] + packet_bytes)
    cuts = np.searchsorted(needed, np.arange(_GROUP_BYTES, needed[-1], _GROUP_BYTES))
    for start, stop in pairwise([0, *cuts.tolist(), len(touched)]):
        if start < stop:
            yield touched[start:stop]


def _passes_crc(flips: Bytes, lengths: Counts) -> Mask:
    """Return which packets still match their CRC-32 after these bits have flipped."""
    width = flips.shape[1]
    view, crc32 = flips.reshape(-1).data, zlib.crc32
    return np.array(
        [
            crc32(view[row * width : row * width + n]) == _crc_of_zeros(n)
            for row, n in enumerate(lengths.tolist())
        ],
        dtype=np.bool_,
    )


@lru_cache(maxsize=16)
def _crc_of_zeros(num_bytes: int) -> int:
    return zlib.crc32(bytes(num_bytes))
