"""Pairwise masks that cancel in a sum, and the fixed-point numbers that they hide.

Each pair of members agrees on a key with X25519 and HKDF. AES-CTR expands it into 64-bit integers, which the
lower device adds to its values and the higher one subtracts, modulo 2^64.

Source: Bonawitz et al., "Practical secure aggregation for privacy-preserving machine learning", CCS 2017,
section 4, without secret sharing.
"""

from collections.abc import Mapping
from math import floor, log2, remainder

import numpy as np
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey
from cryptography.hazmat.primitives.ciphers import Cipher, CipherContext, algorithms, modes
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF
from numpy.typing import NDArray

from protocol.arrays import Bytes
from protocol.wire.secure_sum import HEAD_WORDS, KEY_BYTES, WORD_BYTES

SCALE = 2.0**32
"""Values are rounded to multiples of its inverse."""
NO_SHARE = np.zeros(1, np.uint8)
"""Takes the place of a share, a partial sum or a mean that does not exist."""
_WORD = np.dtype("<i8")
_PIECE_WORDS = 2**14
"""So many words are masked at a time, so that they stay in the processor's cache."""
_ZEROS = memoryview(bytes(WORD_BYTES * _PIECE_WORDS))
_AES_BLOCK_BYTES = 16


def largest_value(num_devices: int) -> float:
    """Return the magnitude below which the sum over all devices cannot overflow."""
    return 2.0**62 / SCALE / num_devices


def large_unit(num_devices: int) -> float:
    """Return the unit of the second value in `split_number`."""
    return SCALE * 2.0 ** floor(log2(largest_value(num_devices)))


def split_number(number: float, num_devices: int) -> tuple[float, float]:
    """Return two values that fit, and make up a large number: `first + second * large_unit`.

    The second is zero for a number that is well within `largest_value`, so its sum then reveals nothing.
    """
    unit = large_unit(num_devices)
    rest = remainder(number, unit / SCALE)
    return rest, (number - rest) / unit


class Masks:
    """One device's masks for one sum. Its key is new, and is never stored."""

    def __init__(self, device: int) -> None:
        self._device = device
        self._secret: X25519PrivateKey | None = X25519PrivateKey.generate()
        self.public_key = self._secret.public_key().public_bytes_raw()
        self._streams: dict[int, CipherContext] = {}

    def agree(self, keys: Mapping[int, bytes]) -> None:
        """Derive a stream for each other member from the public keys of all; this works only once.

        The streams depend on all keys, so masks cancel only among devices that agree on the members.
        """
        secret = self._secret
        assert secret is not None, "masks serve one set of members"
        self._secret = None
        context = b"hearsay secure sum" + b"".join(keys[member] for member in sorted(keys))
        for other in keys.keys() - {self._device}:
            shared = secret.exchange(X25519PublicKey.from_public_bytes(keys[other]))
            key = HKDF(SHA256(), KEY_BYTES, salt=None, info=context).derive(shared)
            self._streams[other] = Cipher(algorithms.AES(key), modes.CTR(bytes(_AES_BLOCK_BYTES))).encryptor()

    def hide(self, values: NDArray[np.floating], *, counts: bool) -> Bytes:
        """Return the next share: a 1, whether the values count, and the values if they do, all masked.

        Each call continues the streams, so no mask is used twice.
        """
        assert self._streams, "a share needs masks"
        words = np.zeros(HEAD_WORDS + len(values), _WORD)
        words[:HEAD_WORDS] = 1, counts
        if counts:
            np.rint(values * SCALE, out=words[HEAD_WORDS:], casting="unsafe")
        buffer = bytearray(len(_ZEROS) + _AES_BLOCK_BYTES)
        for start in range(0, len(words), _PIECE_WORDS):
            piece = words[start : start + _PIECE_WORDS]
            for other, stream in self._streams.items():
                stream.update_into(_ZEROS[: piece.nbytes], buffer)
                apply = np.add if self._device < other else np.subtract
                apply(piece, np.frombuffer(buffer, _WORD, len(piece)), out=piece)
        return words.view(np.uint8)


def add_shares(first: Bytes, second: Bytes) -> Bytes:
    """Return the sum of two shares or partial sums."""
    if len(first) != len(second) or len(first) == len(NO_SHARE):
        return NO_SHARE
    return (first.view(_WORD) + second.view(_WORD)).view(np.uint8)


def mean_of(total: Bytes, num_members: int, dtype: np.dtype[np.floating]) -> Bytes:
    """Return the mean of the values that count in a sum, or NO_SHARE unless all masks have cancelled."""
    if len(total) == len(NO_SHARE):
        return NO_SHARE
    words = total.view(_WORD)
    num_shares, num_counted = words[:HEAD_WORDS].tolist()
    if num_shares != num_members or not 0 < num_counted <= num_members:
        return NO_SHARE
    mean = np.empty(len(words) - HEAD_WORDS, dtype)
    np.divide(words[HEAD_WORDS:], SCALE * num_counted, out=mean, casting="same_kind")
    return mean.view(np.uint8)
