"""The unit that crosses a link, and its state at the sender and at the receiver.

A frame carries one vector. Links cut the frames of a large model into buckets; any other frame is one bucket.
"""
# See docs/decisions/transport.md#buckets

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property
from typing import NamedTuple

import numpy as np
import torch

from node.peers.frame_filter import Frame
from node.peers.neighbours import NOTHING
from node.radio.phy import FrameFormat
from node.transport.payloads import SendBuffer
from protocol.arrays import Bytes
from protocol.link.arq import Sending
from protocol.link.bit_errors import Counts, Mask
from protocol.wire.codecs.codec import Chunk, Layout, Selection, parse_selection
from protocol.wire.frame import Header


@dataclass(frozen=True, kw_only=True)
class Bucket(FrameFormat):
    """A run of whole packets of a frame."""

    frame: Layout
    """The layout of the whole frame."""
    number: int
    num_buckets: int
    values: slice
    """The position of its values in the vector that the devices average."""
    first_packet: int
    num_packets: int
    """The packets that reports count for it."""
    num_frames: int = 1
    """The frames that reports count for it; several if it stands for all chunks of a small model."""
    pool: int = 0
    """Frames that are in flight together need different pools, since a link may send their buffers again."""

    @cached_property
    def all_packets(self) -> Mask:
        """The mask of a bucket that has lost nothing. Code tests for it by identity, to skip the masking."""
        return np.ones(self.layout.num_packets, dtype=np.bool_)

    @cached_property
    def packets(self) -> slice:
        """Its packets among those of the frame."""
        return slice(self.first_packet, self.first_packet + self.layout.num_packets)

    @cached_property
    def num_bytes(self) -> int:
        """The size of its payload, with the side information."""
        return self.side_bytes + self.layout.payload_bytes

    @property
    def max_values(self) -> int:
        """The values that it has if its message has the declared length."""
        return (self.frame if self.length else self.layout).num_values

    def shortened(self, length: int) -> "Bucket":
        """Return the bucket of a message with so many values. Only a frame of one bucket can be shortened."""
        if length == self.layout.num_values:
            return self
        layout = self.layout.first(length)
        return replace(
            self, layout=layout, length=length, values=slice(0, length), num_packets=layout.num_packets
        )


def cut_frame(frame: FrameFormat, chunks: Sequence[Chunk] = (), *, pool: int = 0) -> list[Bucket]:
    """Return the buckets of a frame for a result of `Layout.buckets`; by default, the frame is one bucket."""
    chunks = chunks or [Chunk(slice(0, frame.layout.num_values), frame.layout)]
    buckets = []
    first_packet = 0
    for number, chunk in enumerate(chunks):
        bucket = Bucket(
            frame.part,
            chunk.layout,
            frame.side_bits,
            frame=frame.layout,
            number=number,
            num_buckets=len(chunks),
            values=chunk.values,
            first_packet=first_packet,
            num_packets=chunk.layout.num_packets,
            pool=pool,
        )
        buckets.append(bucket)
        first_packet += bucket.num_packets
    return buckets


class Encoded(NamedTuple):
    """Values that are ready to be sent."""

    outgoing: dict[int, SendBuffer]
    """The buffer for each receiver, which is often the same for all."""
    xhat: torch.Tensor | None
    """The values as the receivers decode them; None if they are exact, or were not asked for."""

    def receivers(self) -> dict[SendBuffer, list[int]]:
        """Return the receivers of each buffer."""
        found: dict[SendBuffer, list[int]] = {}
        for device, buffer in self.outgoing.items():
            found.setdefault(buffer, []).append(device)
        return found


@dataclass(eq=False)
class Outbound:
    """A bucket that this device sends to some neighbours."""

    bucket: Bucket
    outgoing: SendBuffer
    turns: Mapping[int, int]
    """The turn of this device's slot for each receiver. Those with the same turn share a transmission."""
    sending: Sending
    """What the receivers have acknowledged."""
    reached: list[int]
    """The receivers whose queue has accepted the bucket."""
    start_air_s: float
    unread: set[int] = field(default_factory=set)
    """The receivers whose codec could not read some intact packets."""


@dataclass(eq=False)
class Inbound:
    """A bucket that a neighbour sends to this device. Its link fills it in as the bucket arrives."""

    bucket: Bucket
    device: int
    own: torch.Tensor
    """Values of this device. They replace impossible ones in packets that are accepted with bit errors."""
    end_air_s: float
    """The simulated time at which its last packet arrived, or the deadline if that was earlier."""
    intact: Mask
    """The packets that have arrived in time. It is valid only if `has_arrived`."""
    payload: Bytes
    """The first attempt as it was sent, with its side information. It must not be written."""
    header: Header | None = None
    """The header of its first attempt, or of a void frame in its place."""
    has_arrived: bool = False
    is_silent: bool = False
    """Whether the neighbour has chosen to send nothing."""
    is_late: bool = False
    """Whether the simulated time was too short for any attempt."""
    missed_deadline: bool = False
    """Whether the first attempt has arrived, but too late, or without time for a retransmission."""
    arrival_air_s: float = 0.0
    """The simulated time at which its last attempt arrived, in time or not."""
    not_finite: Mask | None = None
    """The intact packets of a diverged model, if there are any. They are never mixed."""
    pieces: list[tuple[torch.Tensor, Selection | None, Mask]] = field(default_factory=list)
    """For each attempt: its values, the packets that they belong to (None: all), and which ones are new."""
    has_bit_errors: bool = False
    """Whether packets with bit errors were accepted."""
    is_open: bool = True
    """Whether the link still adds to it. A neighbour that was given up may return after the mixing."""

    @property
    def usable(self) -> Mask:
        """The packets that can be mixed, of shape (num_packets,)."""
        if self.not_finite is None:
            return self.intact
        return self.intact & ~self.not_finite

    def release(self) -> None:
        """Let go of the received memory, which its sender can then use again."""
        self.pieces = []
        self.payload = NOTHING.payload


class ReceivedAttempt(NamedTuple):
    """One received attempt of a bucket: all its packets, or a retransmission of some."""

    header: Header
    frame_format: FrameFormat
    payload: Bytes
    """Its packets, without side information."""
    selection: Selection | None = None
    """The retransmitted packets; None for all."""

    @classmethod
    def of(cls, frame: Frame, whole: FrameFormat) -> "ReceivedAttempt":
        """Parse an attempt of a frame that has the format `whole`."""
        if frame.header.attempt == 0:
            return cls(frame.header, whole, frame.payload[whole.side_bytes :])
        selection = parse_selection(frame.payload, whole.layout)
        return cls(frame.header, whole.subset(selection.layout), selection.payload, selection)

    @property
    def packets(self) -> Counts | slice:
        """The indices of its packets within the frame."""
        return slice(None) if self.selection is None else self.selection.packets


def resized(packets: Mask, num_packets: int, *, fill: bool = False) -> Mask:
    """Return a mask of one message for the packets of another, which may be shorter or longer."""
    found = np.full(num_packets, fill)
    found[: len(packets)] = packets[:num_packets]
    return found
