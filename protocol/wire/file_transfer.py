"""Files between the coordinator and devices that do not see the folder of the run, in pieces.

A device opens a connection of its own for each file. It sends one request at a time and waits for the answer,
so no more than one piece of it is ever under way. A piece is a binary part after the JSON of its message.
"""

from typing import Annotated, Literal, TypeAlias

from pydantic import Field, NonNegativeInt, PositiveInt, TypeAdapter, ValidationError

from protocol.data.schema import Schema
from protocol.errors import FrameError
from protocol.wire.messages.base import Message
from protocol.wire.messages.from_coordinator import AcceptedExperiment

PIECE_BYTES = 2**20
"""Largest size of a piece."""
DEVICE_ID_BYTES = 8
"""Length of the routing id of a device's connection; longer ones that begin with it are for its files."""
START_FROM = "start_from"
"""Name under which a device reads `StartFiles`; the files are `start_from/0` and so on."""
TEACHER = "teacher"
"""Name under which a device reads `TeacherFiles`; the parameters are `teacher/0`."""
_HEADER = b'{"__metadata__":{"placeholder":"this checkpoint is in the folder of its site"}}'
PLACEHOLDER = len(_HEADER).to_bytes(8, "little") + _HEADER
"""A safetensors file without tensors, which stands in the run folder for a checkpoint that a site keeps."""


class WritePiece(Message):
    """Device: append the piece that follows to a file; the piece at offset 0 begins it anew."""

    kind: Literal["write"] = "write"
    file: str
    """Name of the file, relative to the run folder."""
    offset: NonNegativeInt
    size: PositiveInt
    """Size of the whole file."""


class ReadPiece(Message):
    """Device: request for the piece of a file that begins at `offset`."""

    kind: Literal["read"] = "read"
    file: str
    offset: NonNegativeInt


class PieceDone(Message):
    """Coordinator: a piece was written, or it was read and follows."""

    kind: Literal["piece_done"] = "piece_done"
    size: NonNegativeInt = 0
    """Size of the file that is read."""
    error: str = ""
    """Why the file cannot be written or read; empty if it can."""
    is_known: bool = True
    """Whether the device takes part in the run; with a new coordinator, it must rejoin first."""


class ListedCheckpoints(Message):
    """Coordinator: the content of `checkpoints`, if a device reads that like a file."""

    rounds: tuple[PositiveInt, ...]
    """Rounds after which the run folder has a checkpoint of this device."""


class StartFiles(Message):
    """Coordinator: what it has of `model.start_from` for a device."""

    run_id: str
    """The earlier run; empty if the setting names none on the coordinator's host."""
    weights: tuple[NonNegativeInt, ...]
    """Weight of each file in the shared tensors: the device's own parameters, then those of servers."""


class TeacherFiles(Message):
    """Coordinator: what it has of `task.teacher` for a device."""

    run_id: str
    """The earlier run; empty if the setting names none on the coordinator's host."""
    experiment: AcceptedExperiment | None = None
    """Its settings; None if the coordinator lacks the parameters."""
    encoding: Schema | None = None
    weights: tuple[NonNegativeInt, ...] = ()
    """As in `StartFiles`."""


FileRequest: TypeAlias = Annotated[WritePiece | ReadPiece, Field(discriminator="kind")]
_REQUEST: TypeAdapter[FileRequest] = TypeAdapter(FileRequest)


def file_request(data: bytes) -> FileRequest:
    """Parse the request of a device; raises FrameError if it is invalid."""
    try:
        return _REQUEST.validate_json(data)
    except ValidationError as error:
        raise FrameError("not a request for a chunk of a file") from error
