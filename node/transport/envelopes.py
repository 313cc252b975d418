"""Envelopes: the messages of one size in which ranks of torch.distributed send or announce their frames.

gloo and nccl can only receive a message whose size is known. So each frame begins with an envelope, which has
its header, the size of its payload, and either a small payload itself or a reference to shared memory.
docs/developers/wire.md has the layout.
"""

import struct
from enum import IntEnum
from typing import NamedTuple, TypeAlias

import numpy as np
import torch

from protocol.arrays import Bytes
from protocol.wire.frame import MAX_HEADER_BYTES

Payload: TypeAlias = Bytes | torch.Tensor

_SIZES = struct.Struct("<BBB?I")
"""Start of an envelope: its kind, bytes of header and reference, `is_lent`, and bytes of the payload."""
_INLINE_AT = _SIZES.size + MAX_HEADER_BYTES
ENVELOPE_BYTES = 1024
INLINE_BYTES = ENVELOPE_BYTES - _INLINE_AT
"""Largest payload in an envelope; enough for acknowledgements of models of up to a million parameters."""
_CLOCK = slice(-8, None)
"""Place of the logical clock, in an envelope that contains no payload."""
_GPU_BYTES = slice(-16, -8)
_EXCHANGE = slice(-24, -16)
_EMPTY = np.empty(0, dtype=np.uint8)


class EnvelopeKind(IntEnum):
    """What an envelope means to its receiver."""

    FRAME = 1
    ACCEPTED = 2
    """With nccl: its sender will receive the oldest announced payload that it has not accepted yet."""
    LAST = 3
    """Nothing more follows on this link."""
    GPU_FRAME = 4
    """With nccl: a frame whose values stay on the GPU; the envelope has the start of its payload."""
    BEGUN = 5
    """With nccl: its sender has begun all transfers on this link, up to the number in `clock`."""
    PATTERN = 6
    """With nccl: its sender has begun to exchange the pattern, or has finished that if `clock` is 1."""


class Envelope(NamedTuple):
    """A received envelope; payload: None for as long as a large one has not arrived, empty if it is lent."""

    sender: int
    kind: EnvelopeKind
    header: bytes
    payload_bytes: int
    payload: Payload | None
    reference: bytes = b""
    """To the shared memory in which a large payload lies, if it does."""
    is_lent: bool = False
    """Whether the receiver reads the payload there, so that none follows."""
    clock: int = 0
    """With nccl: the logical time of an announcement or an acceptance (gpu_batches.py)."""
    side: Bytes = _EMPTY
    """The part of a GPU_FRAME on the host; `payload` is the rest."""
    exchange: int = 0
    """With nccl: the number of the exchange in which a payload was announced."""


def pack_envelope(
    kind: EnvelopeKind,
    header: bytes = b"",
    payload: Bytes = _EMPTY,
    reference: bytes = b"",
    *,
    is_lent: bool = False,
    clock: int = 0,
    gpu_bytes: int = 0,
    exchange: int = 0,
) -> bytearray:
    """Return an envelope, with a copy of the payload if that fits, and else with the reference."""
    packed = bytearray(ENVELOPE_BYTES)
    _SIZES.pack_into(packed, 0, kind, len(header), len(reference), is_lent, len(payload))
    packed[_SIZES.size : _SIZES.size + len(header)] = header
    packed[_CLOCK] = clock.to_bytes(8, "little")
    packed[_GPU_BYTES] = gpu_bytes.to_bytes(8, "little")
    packed[_EXCHANGE] = exchange.to_bytes(8, "little")
    inline = payload.tobytes() if len(payload) <= INLINE_BYTES else reference
    packed[_INLINE_AT : _INLINE_AT + len(inline)] = inline
    return packed


def parse_envelope(sender: int, packed: bytearray) -> Envelope:
    """Return a copy of the contents of an envelope."""
    kind, header_bytes, reference_bytes, is_lent, payload_bytes = _SIZES.unpack_from(packed)
    header = bytes(packed[_SIZES.size : _SIZES.size + header_bytes])
    if payload_bytes > INLINE_BYTES:
        reference = bytes(packed[_INLINE_AT : _INLINE_AT + reference_bytes])
        payload = _EMPTY if is_lent else None
        envelope = Envelope(sender, EnvelopeKind(kind), header, payload_bytes, payload, reference, is_lent)
    else:
        inline = np.frombuffer(packed[_INLINE_AT : _INLINE_AT + payload_bytes], dtype=np.uint8)
        envelope = Envelope(sender, EnvelopeKind(kind), header, payload_bytes, inline)
        if kind == EnvelopeKind.FRAME:  # its payload may fill the envelope
            return envelope
        if kind == EnvelopeKind.GPU_FRAME:
            gpu_bytes = int.from_bytes(packed[_GPU_BYTES], "little")
            envelope = envelope._replace(payload_bytes=gpu_bytes, payload=None, side=inline)
    return envelope._replace(
        clock=int.from_bytes(packed[_CLOCK], "little"), exchange=int.from_bytes(packed[_EXCHANGE], "little")
    )
