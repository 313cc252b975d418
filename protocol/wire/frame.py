"""Frame of the data plane: a fixed binary header, then a payload that is never copied.

docs/developers/wire.md has the byte table. Header and payload are separate parts of one message, so that the
socket sends the payload directly from its buffer. Nothing is ever unpickled, and a header is validated before
memory is allocated for its frame.
"""

import hashlib
import struct
import zlib
from enum import IntEnum
from itertools import product
from math import inf
from typing import NamedTuple

from protocol.errors import FrameError
from protocol.experiment.base.codec_specs import codec_spec
from protocol.experiment.sections.radio import Modulation
from protocol.wire.choice import FULL_BITS, MIN_POWER_DB, UNTUNED, Tuning
from protocol.wire.codecs.codec import Layout

PARAMETER_BYTES = 4
"""Bytes of each parameter in a frame of kind MODEL, and in the files that devices write."""
MAGIC = b"HSAY"
VERSION = 5
_FIELDS = struct.Struct("<4sBBBBQIIIIBBHIIId")
_CRC = struct.Struct("<I")
HEADER_BYTES = _FIELDS.size + _CRC.size
_ADAPTATION = struct.Struct("<dddB")
_BUCKET = struct.Struct("<I")
_COUNT = struct.Struct("<H")
_LENGTH = struct.Struct("<Q")
_EXTENSIONS = {
    a * _ADAPTATION.size + c * _COUNT.size + b * _BUCKET.size + n * _LENGTH.size: (a, c, b, n)
    for a, c, b, n in product((False, True), repeat=4)
    if not (b and n)
}
"""Whether a header has an `Adaptation`, a number of devices, and a bucket number or a length, by its further
bytes. The sizes of the extensions have distinct sums."""
MAX_HEADER_BYTES = 96
"""Room that transports keep for the longest header."""

MODULATION_NUMBER: dict[Modulation, int] = {
    "bpsk": 1,
    "qpsk": 2,
    "qam16": 3,
    "qam64": 4,
    "qam256": 5,
    "shannon": 6,
}
MODULATION_OF = {number: modulation for modulation, number in MODULATION_NUMBER.items()}
_FLAG_CHECKED = 1
FLAG_FINAL = 2
"""Of an ACK: the receiver wants no more retransmissions. Of parameters: the sender waives the ACK."""
FLAG_LEAVES = 4
"""This is the sender's last round: its budgets do not pay for another exchange."""
FLAG_VOID = 8
"""Of parameters and ACKs: nothing was transmitted, since the sender has no time left; without a payload."""
FLAG_BEHIND = 16
"""Of parameters and amplitudes: the sender knows that a neighbour is rounds ahead of it, and catches up."""
FLAG_UNREAD = 32
"""Of an ACK: intact packets referred to a memory that the receiver does not hold."""


class Kind(IntEnum):
    """Content of a frame."""

    PARAMETERS = 1
    """Encoded parameters of the sender."""
    ACK = 2
    """Bitmap of the packets that arrived, of the frame that this ACK answers: one bit each, first packet
    first."""
    SCALE = 3
    """Share of full power that each fading block of the receiver's own analog frame was given, float32
    each."""
    ROUND_PASSED = 4
    """The sender sends no more frames of rounds before `round`; if it leaves, no frames at all. Only a client
    that sleeps gets a payload: the simulated times at which the last of these rounds ended, float64 each."""
    AMPLITUDES = 5
    """Parameters of the sender, or their changes, as amplitudes of analog symbols."""
    REFRESHED = 6
    """Bitmap, as in an ACK, of the refresh packets with which the sender has replaced its copies of its
    neighbours."""
    MODEL = 7
    """All parameters of the sender at the start of this round, float32, for a device that returns. It is no
    radio transmission."""
    ANNOUNCEMENT = 8
    """No payload: the sender takes part in this round; void if its policy keeps it silent."""
    STATE = 9
    """What a client's server needs for a policy: remaining energy, loss and update norm, float64 each."""
    SCHEDULE = 10
    """What a server's policy has decided for the receiver, float64 each; void if it does not train."""
    NOTICE = 11
    """A message of a collective call (notice.py)."""


ROUND_END = "<f8"
MAX_ROUND_ENDS = 32
"""The most times in a frame of kind ROUND_PASSED; the limit for messages admits so many with any model."""
_KIND_OF = {kind.value: kind for kind in Kind}
PACING_KINDS = (Kind.PARAMETERS, Kind.AMPLITUDES, Kind.ANNOUNCEMENT, Kind.STATE)
"""Frames with which a gossip step may begin; they show the progress of their sender."""


def is_notice(header: bytes) -> bool:
    """Return whether a packed header, which need not be valid, is that of a notice."""
    return header.startswith(MAGIC + bytes([VERSION, Kind.NOTICE]))


class Adaptation(NamedTuple):
    """How a sender has adapted one transmission, beyond its modulation.

    Only the simulation needs it, so it takes no airtime. It extends the header unless it is `UNADAPTED`.
    """

    airtime_s: float = 0.0
    """Airtime of the frame; 0 if it follows from the modulation."""
    tuning: Tuning = UNTUNED
    """Power, band and bits that a policy has chosen."""


UNADAPTED = Adaptation()


class Header(NamedTuple):
    """Header of a frame: kind, run, sender, round, part and attempt; `air_s`: start of the transmission.

    `correction_epoch`: how often corrections have begun anew. `part`: number of the frame within the round,
    since a round may need several; an ACK has the part of its frame. `modulation`: a MODULATION_NUMBER for
    parameters, otherwise 0. `bucket`: number of the payload among the buckets of a large frame.
    `num_devices`: those of which a bucket is the mean. `length`: the values of a message that is shorter
    than declared, also in its retransmissions and ACKs. These three extend the header unless they are 0.
    """

    kind: Kind
    run: int
    correction_epoch: int
    sender: int
    incarnation: int
    round: int
    part: int
    attempt: int
    modulation: int
    codec: int
    flags: int
    num_values: int
    packet_bytes: int
    payload_bytes: int
    air_s: float
    adaptation: Adaptation = UNADAPTED
    bucket: int = 0
    num_devices: int = 0
    length: int = 0

    def pack(self) -> bytes:
        """Return the header as bytes, its own CRC-32 last."""
        fields = _FIELDS.pack(
            MAGIC,
            VERSION,
            self.kind,
            self.codec,
            self.flags,
            self.run,
            self.correction_epoch,
            self.sender,
            self.incarnation,
            self.round,
            self.attempt,
            self.modulation,
            self.part,
            self.num_values,
            self.packet_bytes,
            self.payload_bytes,
            self.air_s,
        )
        if self.adaptation != UNADAPTED:
            fields += _ADAPTATION.pack(self.adaptation.airtime_s, *self.adaptation.tuning)
        if self.num_devices:
            fields += _COUNT.pack(self.num_devices)
        if self.bucket:
            fields += _BUCKET.pack(self.bucket)
        if self.length:
            fields += _LENGTH.pack(self.length)
        return fields + _CRC.pack(zlib.crc32(fields))


def unpack(data: bytes | memoryview) -> Header:
    """Parse a header; raises FrameError unless all bytes are valid."""
    if (extensions := _EXTENSIONS.get(len(data) - HEADER_BYTES)) is None:
        raise FrameError(f"header of {len(data)} bytes, expected {HEADER_BYTES}")
    magic, version, kind, codec, flags, *rest = _FIELDS.unpack_from(data)
    if magic != MAGIC:
        raise FrameError("not a Hearsay frame")
    if version != VERSION:
        raise FrameError(f"wire version {version}, expected {VERSION}")
    if _CRC.unpack_from(data, -_CRC.size)[0] != zlib.crc32(data[: -_CRC.size]):
        raise FrameError("header checksum is wrong")
    if kind not in _KIND_OF:
        raise FrameError(f"unknown kind {kind}")
    run, correction_epoch, sender, incarnation, round_, attempt, modulation, part, num_values, *end = rest
    packet_bytes, payload_bytes, air_s = end
    if modulation and modulation not in MODULATION_OF:
        raise FrameError(f"unknown modulation {modulation}")
    if not 0 <= air_s < inf:
        raise FrameError("air_s is not a time")
    is_adapted, has_count, has_bucket, has_length = extensions
    adaptation = _unpack_adaptation(data) if is_adapted else UNADAPTED
    return Header(
        _KIND_OF[kind],
        run,
        correction_epoch,
        sender,
        incarnation,
        round_,
        part,
        attempt,
        modulation,
        codec,
        flags,
        num_values,
        packet_bytes,
        payload_bytes,
        air_s,
        adaptation,
        _BUCKET.unpack_from(data, -_CRC.size - _BUCKET.size)[0] if has_bucket else 0,
        _COUNT.unpack_from(data, _FIELDS.size + is_adapted * _ADAPTATION.size)[0] if has_count else 0,
        _LENGTH.unpack_from(data, -_CRC.size - _LENGTH.size)[0] if has_length else 0,
    )


def _unpack_adaptation(data: bytes | memoryview) -> Adaptation:
    airtime_s, power_db, band, bits = _ADAPTATION.unpack_from(data, _FIELDS.size)
    if not 0 <= airtime_s < inf:
        raise FrameError("airtime_s is not a time")
    if not (MIN_POWER_DB <= power_db <= 0 and 1 <= band < inf and 1 <= bits <= FULL_BITS):
        raise FrameError("power, band or bits are beyond the limits of a policy")
    return Adaptation(airtime_s, Tuning(power_db, band, bits))


def codec_fields(layout: Layout) -> tuple[int, int, int, int]:
    """Return (codec, flags, num_values, packet_bytes) for the header of a frame with this layout."""
    flags = _FLAG_CHECKED if layout.checked else 0
    return codec_spec(layout.kind).number, flags, layout.num_values % 2**32, layout.packet_bytes


def run_number(run_id: str) -> int:
    """Return the 64-bit number that identifies a run in headers."""
    return int.from_bytes(hashlib.blake2b(run_id.encode(), digest_size=8).digest(), "little")
