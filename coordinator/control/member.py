"""What the coordinator knows of a device, and the messages that it sends."""

from dataclasses import dataclass
from enum import Enum, auto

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


class State(Enum):
    """The state of a device in a run; docs/developers/architecture.md has the table of transitions."""

    PREPARING = auto()  # loads data and model before the run starts
    READY = auto()  # waits for the start
    REFUSED = auto()  # was given up before the start
    EXPECTED = auto()  # lives according to the event log, and has not found this coordinator yet
    JOINING = auto()  # waits for the parameters of its donor
    RUNNING = auto()
    DONE = auto()
    LOST = auto()
    DISMISSED = auto()  # is lost and not restarted, since it was terminated or refused
    LOADING = auto()  # is lost, and a new process prepares to take part
    CANDIDATE = auto()  # is a second process of a site, which replaces the first only once it is accepted


_BEFORE_START = (State.PREPARING, State.READY, State.REFUSED)
_IN_ROUNDS = (State.RUNNING, State.JOINING, State.EXPECTED)
_MISSING = (State.LOST, State.DISMISSED, State.LOADING)


@dataclass
class Member:
    """One device, as the coordinator knows it.

    Only its methods change `state` and the fields after it. A transition that the state does not allow
    raises RuntimeError, since it is a defect of the caller.
    """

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
    gains: Gains | None = None
    """SNRs of its neighbours that the device reported last; None once a schedule has answered them."""
    spent_j: float = 0.0
    rounds: int = 0
    """Rounds that the device reported or, once it is done, completed."""
    scheduled_until: int = 0
    """First round for which a device that rejoined may still ask for a schedule."""
    lacks_model: bool = False
    """Whether it is done, and could not write its parameters to its site folder."""
    large_payload_bytes: dict[Way, int] | None = None
    """As the device has told at its end."""
    is_unreachable: bool = False
    """Whether its connection is gone, so that a process on another host may take its number."""
    air_s: float = 0.0
    """Its simulated clock, as reported last [s]."""
    state: State = State.PREPARING
    ready: Ready | None = None
    lost: Loss | None = None
    """Why the device is lost, dismissed, loading or a candidate; None in all other states."""
    left: str = ""
    """Why the device left before the last round; empty if it did not."""
    loads_since_s: float = float("-inf")
    """When a new process took the place of this lost device; that process has to load data and model."""
    donor: "Member | None" = None
    """Neighbour that sends its parameters to this device, which has returned and reported no round yet."""
    has_waited: bool = False
    """Whether the donor has finished a round since, and so has sent them."""

    @property
    def done(self) -> bool:
        """Whether the device has finished its rounds, or spent its budget."""
        return self.state is State.DONE

    @property
    def active(self) -> bool:
        """Whether the device is neither done nor lost."""
        return not self.lost and self.state is not State.DONE

    def prepare(self) -> None:
        """Wait for another Ready before the start: from a new process, or with another address."""
        self._move(_BEFORE_START, State.PREPARING)
        self.ready = None

    def accept(self, ready: Ready) -> None:
        """Count the device as ready for the start."""
        self._move((State.PREPARING, State.READY), State.READY)
        self.ready = ready

    def refuse(self) -> None:
        """Give up the process before the start."""
        self._move(_BEFORE_START, State.REFUSED)
        self.ready = None

    def start(self) -> None:
        """Begin the rounds at the start of the run."""
        self._move((State.READY,), State.RUNNING)

    def miss_start(self, loss: Loss, now_s: float) -> None:
        """Count the device as lost, since the run starts without it."""
        if self.state is State.REFUSED:
            self.state = State.DISMISSED
        else:
            self._move((State.PREPARING,), State.LOADING)
            self.keep_place(now_s)
        self.lost = loss

    def take_from(self, donor: "Member") -> None:
        """Wait for the parameters of a neighbour; a device that has finished without a report stays done."""
        if not self.done:
            self._move((State.RUNNING, State.JOINING), State.JOINING)
        self.donor = donor
        self.has_waited = False

    def end_wait(self) -> None:
        """Stop waiting for a donor. Every report does so, and therefore any state allows it."""
        if self.state is State.JOINING:
            self.state = State.RUNNING
        self.donor = None

    def extend_wait(self, now_s: float) -> None:
        """Restart the silence timeout once, since the device had to wait for the end of its donor's round."""
        if not self.has_waited:
            self.last_heard_s = now_s
            self.has_waited = True

    def finish(self, why_early: str = "") -> None:
        """End the rounds; a device may say so more than once."""
        self._move((*_IN_ROUNDS, State.DONE), State.DONE)
        self.left = why_early or self.left

    def lose(self, loss: Loss) -> None:
        """Continue without the device."""
        self._move(_IN_ROUNDS, State.DISMISSED if loss.cause == "terminated" else State.LOST)
        self.lost = loss
        self.donor = None

    def dismiss(self) -> None:
        """Give up the process of a lost device, since a restart would fail likewise."""
        self._move(_MISSING, State.DISMISSED)
        self.loads_since_s = float("-inf")

    def load(self, now_s: float) -> None:
        """Give the place of a lost device to a new process."""
        self._move(_MISSING, State.LOADING)
        self.keep_place(now_s)

    def keep_place(self, now_s: float) -> None:
        """Note that the process of a lost device is busy, so that no other one takes its place."""
        self.loads_since_s = now_s

    def readmit(self, ready: Ready | None) -> None:
        """Let a lost device take part again; ready: None if it has not told this coordinator its address."""
        self._move(_MISSING, State.RUNNING if ready else State.EXPECTED)
        self.ready = ready
        self.lost = None

    def rejoin(self, ready: Ready) -> None:
        """Take back a device that has been without a coordinator; one that is joining or done stays so."""
        if self.state not in (State.JOINING, State.DONE):
            self._move((*_IN_ROUNDS, *_MISSING), State.RUNNING)
        self.ready = ready
        self.lost = None

    def _move(self, sources: tuple[State, ...], target: State) -> None:
        if self.state not in sources:
            raise RuntimeError(f"device {self.device}: no transition from {self.state} to {target}")
        self.state = target
