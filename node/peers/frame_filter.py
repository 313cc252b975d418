"""The frame filter: accepts or refuses received frames by their sender and their header.

The inbox decides in which round an accepted frame counts: `SyncInbox` for synchronous rounds, `AsyncInbox`
for asynchronous gossip.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum
from functools import cached_property
from typing import TYPE_CHECKING, NamedTuple, TypeAlias

import numpy as np

from node.transport.transport import Delivery
from protocol.arrays import Bytes
from protocol.errors import FrameError
from protocol.experiment.sections.radio import Modulation
from protocol.wire.codecs.codec import Layout, parse_selection
from protocol.wire.frame import (
    FLAG_BEHIND,
    FLAG_FINAL,
    FLAG_LEAVES,
    FLAG_UNREAD,
    FLAG_VOID,
    MAX_ROUND_ENDS,
    MODULATION_NUMBER,
    ROUND_END,
    Header,
    Kind,
    codec_fields,
    run_number,
    unpack,
)
from protocol.wire.messages.from_coordinator import Welcome

if TYPE_CHECKING:
    import torch

Position: TypeAlias = tuple[int, int]
"""Progress of a device: its round, and the gossip step in it; SCHEDULED before the first gossip step."""

SCHEDULED = -1
_FLAGS = FLAG_FINAL | FLAG_LEAVES | FLAG_VOID | FLAG_BEHIND | FLAG_UNREAD


class FrameStatus(StrEnum):
    """The inbox's decision on a frame."""

    TAKEN = "taken"
    EARLY = "early"
    STALE = "stale round"
    DUPLICATE = "duplicate"
    FOREIGN_RUN = "another run"
    NOT_A_NEIGHBOUR = "not a neighbour"
    OTHER_INCARNATION = "another incarnation"
    FORMAT = "another model, codec or length"
    TOO_EARLY = "too many rounds ahead"
    RESTARTING = "memory or correction restarts"
    """Decided by the exchange, for a frame that has arrived whole."""


class Frame(NamedTuple):
    """One received frame; the payload is memory of the transport and must not be written."""

    header: Header
    payload: Bytes
    values: "torch.Tensor | None" = None
    """With nccl, the rest of the payload, as float32 on the GPU."""

    @property
    def is_void(self) -> bool:
        """Whether the frame only replaces one that its sender had no time to send."""
        return bool(self.header.flags & FLAG_VOID)

    @property
    def is_silent(self) -> bool:
        """Whether the frame is void because its sender has chosen to send nothing, which is not a loss."""
        return self.is_void and bool(self.header.flags & FLAG_FINAL)


def signed_frame(delivery: Delivery) -> Frame:
    """Parse a received message; raises FrameError unless its sender is the one that its header names."""
    frame = Frame(unpack(delivery.header), delivery.payload, delivery.values)
    if delivery.peer != str(frame.header.sender):
        raise FrameError(f"signed as device {frame.header.sender}")
    return frame


@dataclass(frozen=True)
class PartFormat:
    """Format of the frames in one part of a round: payload bytes per kind at attempt 0, and their packets."""

    payload_bytes: Mapping[Kind, int]
    layout: Layout
    modulations: tuple[Modulation, ...] = ()
    """Modulations allowed for parameters; slots are too short for slower ones. Empty: frames have none."""
    bucket_bytes: tuple[int, ...] = ()
    """Payload bytes of each bucket, if parameters are sent in buckets; these are never retransmitted."""
    variable_kinds: tuple[Kind, ...] = ()
    """The kinds of frames that may belong to a message which is shorter than declared."""

    @cached_property
    def modulation_numbers(self) -> frozenset[int]:
        """The modulations as numbers in frame headers."""
        return frozenset(MODULATION_NUMBER[m] for m in self.modulations) or frozenset({0})


@dataclass(frozen=True)
class FrameSpec:
    """Header fields that every frame of this run must have."""

    run: int
    codec_fields: tuple[int, int, int, int]
    """Codec, flags, num_values and packet_bytes."""
    gossip_format: PartFormat
    num_gossip_steps: int = 1
    """Parts 0 to num_gossip_steps - 1 are gossip steps; later parts belong to the schedule."""
    max_attempts: int = 1
    has_round_ends: bool = False
    """Whether ROUND_PASSED frames may carry the end times of rounds, as those to a sleeping client do."""

    @classmethod
    def of(cls, welcome: Welcome, gossip_format: PartFormat) -> "FrameSpec":
        """Return the specification for the frames of all devices in the same run."""
        return cls(
            run=run_number(welcome.run_id),
            codec_fields=codec_fields(gossip_format.layout),
            gossip_format=gossip_format,
            num_gossip_steps=welcome.experiment.aggregation.gossip_steps,
            max_attempts=(welcome.experiment.radio.refresh or welcome.experiment.radio).attempts,
        )

    def position(self, header: Header) -> Position:
        """Return the progress of a frame's sender."""
        return header.round, header.part if header.part < self.num_gossip_steps else SCHEDULED

    def fits(self, frame: Frame, scheduled: Mapping[int, PartFormat]) -> bool:
        """Say whether a frame has this run's model and codec, and the right length."""
        header = frame.header
        part = self.gossip_format if header.part < self.num_gossip_steps else scheduled.get(header.part)
        found = (header.codec, header.flags & ~_FLAGS, header.num_values, header.packet_bytes)
        num_bytes = len(frame.payload) + (0 if frame.values is None else frame.values.nbytes)
        if part is None or found != self.codec_fields or header.payload_bytes != num_bytes:
            return False
        size = part.payload_bytes.get(header.kind)
        if size is None or header.attempt >= self.max_attempts:
            return False
        if part.bucket_bytes and header.kind is Kind.PARAMETERS:
            if header.attempt or header.bucket >= len(part.bucket_bytes):
                return False
            size = part.bucket_bytes[header.bucket]
        elif header.bucket:
            return False
        if frame.is_void:
            return not header.payload_bytes
        if header.modulation not in (part.modulation_numbers if header.kind is Kind.PARAMETERS else {0}):
            return False
        layout = part.layout
        if header.length:
            if header.kind not in part.variable_kinds:
                return False
            if header.kind is Kind.ACK:
                return 0 < num_bytes <= size
            if header.length >= layout.num_values:
                return False
            layout = layout.first(header.length)
            size -= part.layout.payload_bytes - layout.payload_bytes
        if header.attempt == 0 or header.kind is not Kind.PARAMETERS:
            return num_bytes == size
        try:
            parse_selection(frame.payload, layout)
        except FrameError:
            return False
        return True

    def refusal(
        self, frame: Frame, incarnation: int | None, scheduled: Mapping[int, PartFormat]
    ) -> FrameStatus | None:
        """Return why a frame is refused; None if it is accepted.

        incarnation: the current one of the neighbour that the header names as sender; None if it is not a
        neighbour.
        """
        header = frame.header
        if header.run != self.run:
            return FrameStatus.FOREIGN_RUN
        if incarnation is None:
            return FrameStatus.NOT_A_NEIGHBOUR
        if header.incarnation != incarnation:
            return FrameStatus.OTHER_INCARNATION
        if header.kind is Kind.ROUND_PASSED and self.has_round_ends:
            return None if _has_round_ends(frame) else FrameStatus.FORMAT
        if header.kind in (Kind.ROUND_PASSED, Kind.ANNOUNCEMENT):
            return FrameStatus.FORMAT if header.payload_bytes or len(frame.payload) else None
        return None if self.fits(frame, scheduled) else FrameStatus.FORMAT


def _has_round_ends(frame: Frame) -> bool:
    """Say whether the payload of a frame is a list of finite times, which may be empty."""
    num_ends, rest = divmod(len(frame.payload), np.dtype(ROUND_END).itemsize)
    if rest or num_ends > MAX_ROUND_ENDS or len(frame.payload) != frame.header.payload_bytes:
        return False
    return bool(np.isfinite(np.frombuffer(frame.payload, ROUND_END)).all())
