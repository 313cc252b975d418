"""What the coordinator knows of a device, and the messages that it sends."""

from dataclasses import dataclass

from protocol.host.loss import Loss
from protocol.wire.messages.base import Message
from protocol.wire.messages.from_device import Gains, Ready, Way


@dataclass(frozen=True)
class OutgoingMessage:
    """A message, and the peer of the control socket to send it to."""

    peer: bytes
    message: Message
    payload: bytes = b""
    """A binary part that follows the message."""


@dataclass
class Member:
    """State of one device, as the coordinator knows it."""

    device: int
    peer: bytes
    pid: int
    host: str
    last_heard_s: float
    incarnation: int = 0
    has_sent_header: bool = False
    """Whether this process has sent the column names of its table."""
    has_summarised: bool = False
    """Whether this incarnation has sent a summary of its data, valid or not."""
    ready: Ready | None = None
    gains: Gains | None = None
    """SNRs of its neighbours that the device reported last; None once a schedule has answered them."""
    spent_j: float = 0.0
    rounds: int = 0
    """Rounds that the device reported or, once it is done, completed."""
    scheduled_until: int = 0
    """First round for which a device that rejoined may still ask for a schedule."""
    done: bool = False
    lacks_model: bool = False
    """Whether it is done, and could not write its parameters to its site folder."""
    large_payload_bytes: dict[Way, int] | None = None
    """As the device has told at its end."""
    lost: Loss | None = None
    """Why the device was lost; None if it was not."""
    was_terminated: bool = False
    """Whether someone ended its process, or its data changed; then it is not started again."""
    is_unreachable: bool = False
    """Whether its connection is gone, so that a process on another host may take its number."""
    left: str = ""
    """Why the device left before the last round; empty if it did not."""
    air_s: float = 0.0
    """Its simulated clock, as reported last [s]."""
    loads_since_s: float = float("-inf")
    """When a new process took the place of this lost device; that process has to load data and model."""
    is_loading: bool = False
    """Whether that process has neither begun its rounds nor been refused."""
    is_candidate: bool = False
    """Whether this is a second process of a site, which replaces the first only once it is accepted."""
    donor: "Member | None" = None
    """Neighbour that sends its parameters to this device, which has returned and reported no round yet."""
    has_waited: bool = False
    """Whether the donor has finished a round since, and so has sent them."""

    @property
    def active(self) -> bool:
        """Return whether the device is neither done nor lost."""
        return not self.done and not self.lost
