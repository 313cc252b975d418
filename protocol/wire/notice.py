"""Notices: the payloads of the frames of collective calls. docs/developers/wire.md has the layout."""

import struct
from enum import IntEnum
from typing import Any, NamedTuple

import numpy as np

from protocol.arrays import Bytes
from protocol.errors import FrameError

SPARE_EDGES = 4096
"""Edges that devices know beside those of a spanning tree, to route around lost devices."""
MAX_NOTICE_BYTES = 4096
"""Size of a notice without a model, for any number of devices."""
NO_VALUES = np.empty(0, dtype=np.uint8)
_FIELDS = struct.Struct("<iBBBBQ")
_IS_MISSING = 1
_OTHERS_TRAIN = 2


class Position(NamedTuple):
    """Identifies a reduction: the next round to end, the call within that round, its stage and bucket."""

    round: int
    call: int = 0
    stage: int = 0
    bucket: int = 0


class Status(IntEnum):
    """What the sender of a notice does in a reduction."""

    WAITING = 1
    """It takes part; a notice for its parent has the values of its subtree."""
    RESULT = 2
    COMING = 3
    """It has not reached the position."""
    PASSED = 4
    """It has begun the exchange of that round instead."""
    ABSENT = 5
    """It cannot take part, and must not be awaited."""
    STARTED = 6
    """No reduction: the values describe what the sender's script has started from."""


class Activity(IntEnum):
    """Tells a script that has finished at a whole round whether its neighbour still needs it."""

    TRAINING = 1
    FINISHED = 2
    COLLECTIVE = 3
    """It has made a call, or ended a round early."""


class Notice(NamedTuple):
    """A message between neighbours about one reduction."""

    position: Position
    status: Status
    activity: Activity = Activity.COLLECTIVE
    is_missing: bool = False
    """Whether the sender has long been waiting for the receiver's values."""
    cut: int = 0
    """A bit for each of `Start.ranked_edges` that cannot be used."""
    values: Bytes = NO_VALUES
    model: Any = None
    """A float32 tensor that follows the values. It arrives as a part of them, unless it stays on the GPU."""
    others_train: bool = False
    """For a restarted receiver: whether the run goes on beyond the sender, although that waits."""

    def pack(self, tail: Bytes = NO_VALUES) -> Bytes:
        """Return the payload; round and bucket are in the header of its frame."""
        cut = self.cut.to_bytes(-(-self.cut.bit_length() // 64) * 8, "little")
        flags = _IS_MISSING * self.is_missing | _OTHERS_TRAIN * self.others_train
        fields = _FIELDS.pack(*self.position[1:3], self.status, self.activity, flags, len(cut))
        return np.concatenate((np.frombuffer(fields + cut, dtype=np.uint8), self.values, tail))


def parse_notice(round_: int, payload: Bytes, bucket: int = 0) -> Notice:
    """Return the notice in a payload, without copying its values; raises FrameError."""
    try:
        call, stage, status, activity, flags, cut_bytes = _FIELDS.unpack_from(payload.data)
        head = Position(round_, call, stage, bucket), Status(status), Activity(activity)
    except (struct.error, ValueError) as error:
        raise FrameError("not a notice") from error
    if (end := _FIELDS.size + cut_bytes) > min(len(payload), MAX_NOTICE_BYTES):
        raise FrameError("not a notice")
    cut = int.from_bytes(payload[_FIELDS.size : end].data, "little")
    return Notice(*head, bool(flags & _IS_MISSING), cut, payload[end:], None, bool(flags & _OTHERS_TRAIN))
