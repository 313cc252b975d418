"""The bytes of a stream: its ticket, its encrypted payloads, and the notes on it that frames carry.

Each stream has a random secret, which only its two ends know: it travels in a frame, under CurveZMQ.
HKDF-Expand (RFC 5869) derives the ticket from it, and a key of AES-256-GCM for each payload by its number.
So a key encrypts one payload, and a payload is valid at one place of one stream only.
"""
# See docs/decisions/transport.md#encrypted-streams

import socket
import struct
from collections.abc import Callable

import numpy as np
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDFExpand

from protocol.arrays import Bytes

SECRET_BYTES, TICKET_BYTES, TAG_BYTES = 32, 16, 16
OFFER = struct.Struct(f"<{SECRET_BYTES}s32sH")
"""Note of a frame that has its payload: a stream's secret, the sender's public key, and its port."""
PLACE = struct.Struct(f"<{TICKET_BYTES}sQ")
"""Note of a frame whose payload is in a stream: the ticket, and the payload's number, from 0."""
LENGTH = struct.Struct("<Q")
PIECE_BYTES = 2**19
"""Bytes that are encrypted at a time: they are still in the cache when the kernel copies them."""
_SPARE_BYTES = 16
"""`update_into` wants room for one more block than it writes."""
_NONCE = bytes(12)  # no key is used twice


def ticket_of(secret: bytes) -> bytes:
    """Return what the receiver sends when it has connected, to name the stream."""
    return HKDFExpand(SHA256(), TICKET_BYTES, b"hearsay ticket").derive(secret)


def _cipher(secret: bytes, number: int) -> Cipher[modes.GCM]:
    key = HKDFExpand(SHA256(), 32, b"hearsay payload" + LENGTH.pack(number)).derive(secret)
    return Cipher(algorithms.AES(key), modes.GCM(_NONCE))


class Encryptor:
    """Writes the payloads of one stream: for each its length, its ciphertext and its tag."""

    def __init__(self, connection: socket.socket, secret: bytes) -> None:
        self._connection = connection
        self._secret = secret
        self._number = 0
        self._piece = np.empty(LENGTH.size + PIECE_BYTES + TAG_BYTES, dtype=np.uint8).data

    def write(self, payload: Bytes) -> None:
        """Send the next payload; raises OSError."""
        encryptor, piece = _cipher(self._secret, self._number).encryptor(), self._piece
        self._number += 1
        LENGTH.pack_into(piece, 0, len(payload))
        filled = LENGTH.size
        for start in range(0, len(payload), PIECE_BYTES):
            if start:
                self._connection.sendall(piece[:filled])
                filled = 0
            filled += encryptor.update_into(payload.data[start : start + PIECE_BYTES], piece[filled:])
        encryptor.finalize()
        piece[filled : filled + TAG_BYTES] = encryptor.tag
        self._connection.sendall(piece[: filled + TAG_BYTES])


class Decryptor:
    """Reads the payloads of one stream."""

    def __init__(self, connection: socket.socket, secret: bytes, max_bytes: int) -> None:
        self._connection = connection
        self._secret = secret
        self._max_bytes = max_bytes
        self._number = 0
        self._piece = np.empty(PIECE_BYTES, dtype=np.uint8).data
        self.has_begun = False
        """Whether any byte has arrived."""

    def read(self, allocate: Callable[[int], Bytes]) -> Bytes:
        """Return the next payload, in memory from `allocate`.

        Raises OSError at the end of the stream, and InvalidTag if its sender has not written these bytes.
        """
        [num_bytes] = LENGTH.unpack(self._receive(LENGTH.size))
        if num_bytes > self._max_bytes:
            raise InvalidTag
        decryptor, payload = (
            _cipher(self._secret, self._number).decryptor(),
            allocate(num_bytes + _SPARE_BYTES),
        )
        self._number += 1
        for start in range(0, num_bytes, PIECE_BYTES):
            decryptor.update_into(self._receive(min(PIECE_BYTES, num_bytes - start)), payload.data[start:])
        decryptor.finalize_with_tag(bytes(self._receive(TAG_BYTES)))
        return payload[:num_bytes]

    def _receive(self, num_bytes: int) -> memoryview:
        filled = 0
        while filled < num_bytes:
            received = self._connection.recv_into(self._piece[filled:num_bytes], 0, socket.MSG_WAITALL)
            if not received:
                raise ConnectionError("the stream has ended")
            filled += received
            self.has_begun = True
        return self._piece[:num_bytes]
