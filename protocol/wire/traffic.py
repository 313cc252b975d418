"""The real traffic of a link between two hosts, as their kernels count it."""

from typing import Literal, TypeAlias

from pydantic import BaseModel, ConfigDict, NonNegativeInt

Route: TypeAlias = Literal["direct", "reversed", "relayed"]
"""The connection on which a device sends to a neighbour: its own, the neighbour's, or a relayed one."""


class LinkTraffic(BaseModel):
    """Traffic between a device and one neighbour in some time, without the headers of TCP/IP."""

    model_config = ConfigDict(frozen=True, extra="forbid")

    route: Route | None = None
    """At the end of that time; None if the link had no route."""
    bytes_sent: NonNegativeInt = 0
    """Bytes that the other end of the connection has acknowledged."""
    bytes_received: NonNegativeInt = 0
    sending_wall_s: float = 0.0
    """Time in which bytes were under way to the neighbour; `bytes_sent` over it is the throughput."""
    round_trip_wall_s: float | None = None
    """Running mean of the round trips; on a relayed link, of those to the relay."""

    def __add__(self, other: "LinkTraffic") -> "LinkTraffic":
        return self._plus(other, 1)

    def __sub__(self, other: "LinkTraffic") -> "LinkTraffic":
        return self._plus(other, -1)

    def _plus(self, other: "LinkTraffic", sign: int) -> "LinkTraffic":
        names = ("bytes_sent", "bytes_received", "sending_wall_s")
        return self.model_copy(
            update={name: getattr(self, name) + sign * getattr(other, name) for name in names}
        )
