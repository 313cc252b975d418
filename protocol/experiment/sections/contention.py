"""Settings of random access; docs/access.md has the model."""

from typing import Annotated, TypeAlias

from pydantic import Field

from protocol.experiment.base.section import OrAuto, Section

Window: TypeAlias = Annotated[int, Field(ge=1, le=1_000_000)]
Seconds: TypeAlias = Annotated[float, Field(ge=0, le=1000)]


class Contention(Section):
    """Random access with `radio.access = "aloha"` or `"csma"`. The defaults are those of IEEE 802.11a."""

    send_probability: OrAuto[Annotated[float, Field(ge=1e-6, le=1)]] = "auto"
    """With `radio.access = "aloha"`: probability p that a device with packets sends in a slot. `auto` is 1 /
    (1 + d), where d is the largest degree among its receivers."""
    slot_s: Annotated[float, Field(ge=1e-9, le=1000)] = 9e-6
    """With `radio.access = "csma"`: duration of a backoff slot in seconds, which is also the time to sense a
    transmission."""
    idle_s: Seconds = 34e-6
    """With `radio.access = "csma"`: seconds of silence after which the backoff continues (DIFS)."""
    window_min: Window = 16
    """With `radio.access = "csma"`: initial contention window. A backoff has between 0 and `window_min` - 1
    slots."""
    window_max: Window = 1024
    """With `radio.access = "csma"`, for unicast and a server's uplink: each collision doubles the contention
    window up to this size. A larger `window_min` is kept."""
    ack_s: Seconds = 60e-6
    """With `radio.cast = "unicast"` or a server: seconds that a receiver needs to acknowledge a packet,
    including the turnaround."""
    max_repeats: Annotated[int, Field(ge=0, le=1000)] = 7
    """With `radio.cast = "unicast"` or a server: maximum number of retries after collisions, after which a
    packet is lost."""
