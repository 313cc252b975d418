"""The interface of a transport, which sends and receives the frames of a device."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from enum import Enum, auto
from typing import TYPE_CHECKING, Protocol, TypeAlias

from protocol.arrays import Bytes
from protocol.errors import RunError
from protocol.wire.messages.from_coordinator import Neighbour, Start
from protocol.wire.messages.from_device import Way
from protocol.wire.traffic import LinkTraffic, Route

if TYPE_CHECKING:  # it loads torch, and `python -m node` imports this module before it needs that
    import torch

    from node.host.tensor_bytes import TensorBytes
    from node.transport.payloads import SendBuffer

Awaited: TypeAlias = Callable[[], Iterable[int]]
"""Returns the neighbours from which a frame may still come."""


@dataclass(frozen=True, slots=True)
class Delivery:
    """One received message, not parsed yet; peer: its sender according to the socket."""

    peer: str
    header: bytes
    payload: Bytes
    values: torch.Tensor | None = None
    """As in `SendBuffer`."""


class Outlook(Enum):
    """What the connections show of the frames that a device waits for."""

    QUIET = auto()
    ARRIVING = auto()
    """Bytes of an awaited neighbour have arrived."""
    WORKING = auto()
    """A device on which the round may depend has sent a heartbeat."""
    CLOSED = auto()
    """All awaited neighbours have closed their connections."""


class PeerLost(RunError):
    """Devices that the others need have disconnected or, if `silent`, send nothing."""

    def __init__(self, message: str, missed: Iterable[int], *, silent: bool = False) -> None:
        super().__init__(message)
        self.missed = tuple(missed)
        self.silent = silent


class Transport(Protocol):
    """One device's connections to its neighbours; the defaults are for one that manages no routes itself."""

    address: str = ""
    """Address at which other devices reach this one; empty if they do not need it."""
    public_key: str | None = None
    """Key by which neighbours recognise this device; None if they do not need it."""
    bytes_sent: int = 0
    """Bytes of all frames sent so far, headers included."""
    large_payload_bytes: Mapping[Way, int] | None = None
    """Bytes of the large payloads that were sent so far, by the way that they took."""

    @property
    def is_between_hosts(self) -> bool:
        """Whether this device may have links to other hosts, for which routes have to be found."""
        return False

    def meet(self, start: Start, awaited: Awaited) -> None:
        """Connect to all neighbours."""

    def find_routes(self, attend: Callable[[], object]) -> dict[int, Route | None]:
        """Wait for the routes of all links to other hosts, and return them; attend: is called meanwhile."""
        return {}

    def broadcast_(self, model: TensorBytes, attend: Callable[[], object], root: int = 0) -> bool:
        """Overwrite a model with that of device root, calling `attend`; False if there is no broadcast."""
        return False

    def allocate(self, num_bytes: int) -> SendBuffer:
        """Return a new payload buffer in the memory from which this transport sends fastest."""

    def begin_exchange(self, number: int) -> None:
        """Note that a script enters an exchange or a collective call, which all devices number alike."""
        return

    def send(self, device: int, header: bytes, outgoing: SendBuffer) -> bool:
        """Queue a frame for a neighbour; False if its queue is full or gone.

        The payload must not be written until `outgoing.free`, nor its values before the exchange has settled.
        """

    def receive(self, timeout_s: float) -> Delivery | None:
        """Return the next received frame; None if none came in time."""

    def look(self, round_: int) -> Outlook:
        """Say what has happened on the connections since the last call, for a wait in a round."""
        return Outlook.QUIET

    def send_heartbeat(self, round_: int) -> None:
        """Tell the devices on other hosts that this one makes progress towards the exchange of a round."""
        return

    def lacks_route(self, device: int) -> bool:
        """Say whether the link to a neighbour on another host is down."""
        return False

    def traffic(self) -> dict[int, LinkTraffic]:
        """Return the real traffic with each neighbour on another host since the last call."""
        return {}

    def complete(self, outgoing: SendBuffer) -> None:
        """Wait until a bucket is free; only gloo without shared memory can, as its receivers always read."""
        return

    def settle(self) -> None:
        """Send all queued frames at the end of an exchange."""

    def forget(self, device: int) -> None:
        """Close the connection to a neighbour that died."""

    def readmit(self, neighbour: Neighbour) -> None:
        """Connect to the new process of a neighbour that died."""

    def leave(self) -> None:
        """Note that this device has sent its last frame; its links stay open."""
        return

    def serve_links(self) -> None:
        """After `leave`, do a moment's work for the neighbours that still need this device."""
        return

    def break_off(self) -> None:
        """Leave before the end of the run, so that no device waits for this one any more."""

    def flush(self, linger_s: float) -> None:
        """Close all connections to neighbours; queued frames are still sent for up to linger_s afterwards."""
