"""Settings of random access; docs/access.md has the model."""

from typing import Annotated, Literal, TypeAlias

from pydantic import Field, Tag

from protocol.experiment.section import NUMBER_OR_WORD, Section

Window: TypeAlias = Annotated[int, Field(ge=1, le=1_000_000)]
Seconds: TypeAlias = Annotated[float, Field(ge=0, le=1000)]


class Contention(Section):
    """How devices contend for the channel, packet by packet; the defaults are those of IEEE 802.11a."""

    send_probability: Annotated[
        Annotated[Annotated[float, Field(ge=1e-6, le=1)], Tag("number")]
        | Annotated[Literal["auto"], Tag("word")],
        NUMBER_OR_WORD,
    ] = "auto"
    """With `aloha`: probability that a device with packets sends in a slot. `auto`: 1 / (1 + d), for the
    largest degree d of its receivers."""
    slot_s: Annotated[float, Field(ge=1e-9, le=1000)] = 9e-6
    """With `csma`: one step of the backoff, which is also the time to notice a transmission."""
    idle_s: Seconds = 34e-6
    """With `csma`: silence after which the backoff continues (DIFS)."""
    window_min: Window = 16
    """With `csma`: a backoff is drawn from so many slots, 0 included."""
    window_max: Window = 1024
    """With `csma` and unicast: each collision doubles the window, up to this size; a larger `window_min`
    stays."""
    ack_s: Seconds = 60e-6
    """With `unicast`: time in which a receiver confirms a packet, turnaround included."""
    max_repeats: Annotated[int, Field(ge=0, le=1000)] = 7
    """With `unicast`: how often a packet is repeated after collisions, before it is lost."""
