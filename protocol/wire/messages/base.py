"""What the control messages of both directions share."""

from typing import Annotated, Literal, TypeAlias

from pydantic import BaseModel, ConfigDict, Field, NonNegativeInt, ValidationError

PROTOCOL_VERSION = 30


Flops: TypeAlias = Annotated[float, Field(ge=0, allow_inf_nan=False)]


class Message(BaseModel):
    """A frozen message that refuses unknown keys."""

    # A diverged model reports numbers that JSON lacks; they are sent as the strings "NaN" and "Infinity".
    model_config = ConfigDict(frozen=True, extra="forbid", ser_json_inf_nan="strings")


class Working(Message):
    """Device: its long work advances. The coordinator passes that on, and waits of this round begin anew."""

    kind: Literal["working"] = "working"
    round: NonNegativeInt
    """Round of the device's next exchange."""


def pack(message: Message) -> bytes:
    """Return a message as JSON."""
    return message.model_dump_json().encode()


def describe_error(error: ValidationError) -> str:
    """Return the first fault of an invalid message, in one line."""
    first = error.errors(include_url=False, include_input=False)[0]
    where = ".".join(str(part) for part in first["loc"])
    return f"control message: {where + ': ' if where else ''}{first['msg']}"
