"""The control message between neighbours in a run without a coordinator.

A presence is the sender's whole state, and is sent at each change and as a heartbeat. So a lost one needs no
retransmission. It carries no parameters, and does not pass the simulated radio.
"""

from typing import Annotated, Literal, TypeAlias

from pydantic import BaseModel, Field, NonNegativeInt, ValidationError

from protocol.errors import FrameError
from protocol.experiment.script_optimiser import ScriptOptimiser
from protocol.wire.messages.base import Flops, Message
from protocol.wire.messages.from_device import Ready, StoredRounds

Counter: TypeAlias = Annotated[int, Field(ge=0, lt=2**31)]
"""Fits into a frame header, also after it was raised."""
SitePhase: TypeAlias = Literal["waiting", "joining", "running", "done"]
"""`waiting`: for the start. `joining`: amid the run, and without the report of a round yet."""


class Introduction(Message):
    """What does not change in the life of a device's process."""

    incarnation: Counter
    ready: Ready
    """With the address and the public key for frames; without a fingerprint if the data are the site's."""
    settings: dict[str, str]
    """All that must be equal on all devices, by name."""


class Starter(Message):
    """What all devices must know of one that is ready for the start."""

    process: NonNegativeInt
    num_samples: Annotated[int, Field(ge=0, lt=2**53)]
    flops_per_sample: Flops = 0.0
    optimiser: ScriptOptimiser | None = None
    frozen_hash: Annotated[str, Field(max_length=256)] = ""
    stored: StoredRounds | None = None
    """These three are those of a script's Ready."""
    saved_rounds: Counter = 0
    """Rounds of its newest checkpoint."""
    network: Annotated[str, Field(max_length=256)] = ""
    """A hash of that of its Ready, since it spreads beyond the neighbours; equal on one host within a run."""
    revision: Counter = 0
    """A neighbour that loses the process makes this odd, and the process, if it lives, even again."""

    @property
    def is_lost(self) -> bool:
        """Whether a neighbour has given up the process."""
        return self.revision % 2 == 1

    def revised(self) -> "Starter":
        """Return the next revision."""
        return self.model_copy(update={"revision": (self.revision + 1) % 2**31})


class Versioned(BaseModel):
    """The one field that presences of all releases have."""

    version: Annotated[str, Field(pattern=r"^[ -~]{1,80}$")]


class Presence(Message, Versioned):
    """The state of a device, for one of its neighbours."""

    process: NonNegativeInt
    """Identifies the sender's process: the time of its start [ns]."""
    phase: SitePhase
    seen: NonNegativeInt = 0
    """The receiver's process whose introduction the sender has; 0: none."""
    introduction: Introduction | None = None
    """Left out once the receiver has it."""
    starters: dict[NonNegativeInt, Starter] = {}
    """For a receiver that waits: the devices that are ready, or with which the sender's run began."""
    awaits_first_round: bool = False
    """Whether the sender has begun the run together with the process in `seen`."""
    needs_parameters: bool = False
    """Whether the sender joins, and has chosen the receiver as its donor."""
    epoch: Counter = 0
    """Is raised after each fault; corrections are then reset."""
    working: dict[NonNegativeInt, tuple[NonNegativeInt, Counter]] = {}
    """Recent heartbeats of slow devices anywhere in the graph: the time [ns], and their round."""


def read_presence(data: bytes, version: str) -> Presence | Versioned:
    """Parse a presence; of another version, only that is read. Raises FrameError if it is invalid."""
    try:
        found = Versioned.model_validate_json(data)
        return Presence.model_validate_json(data) if found.version == version else found
    except ValidationError as error:
        raise FrameError("not a presence") from error
