"""`[[fault]]`: faults that a run plans, to see what they cost. Devices carry them out themselves."""

from collections.abc import Iterator
from typing import Annotated, Literal

from pydantic import Field

from protocol.experiment.base.condition import When
from protocol.experiment.base.section import Section

DeviceNumber = Annotated[int, Field(ge=0)]


class Fault(Section):
    """Fault injection: a planned fault of some devices. Each device counts its own rounds."""

    kind: Literal["kill", "pause", "slow", "mute", "partition", "corrupt"]
    """Type of the fault. `kill`: the process ends with SIGKILL. `pause`: it is suspended for `wall_s`.
    `slow`: each round takes `wall_s` longer, which makes a straggler. `mute`: its frames are dropped on the
    real network. `partition`: all frames between these devices and the others are dropped. `corrupt`: its
    frames arrive damaged, and are rejected."""
    devices: Annotated[tuple[DeviceNumber, ...], Field(min_length=1)]
    """Numbers of the affected devices, counted from 0."""
    round: Annotated[int, Field(ge=0)]
    """First round with the fault, counted from 0."""
    rounds: Annotated[int, Field(ge=1), When("kind != kill|pause")] = 1
    """Number of rounds with the fault."""
    wall_s: Annotated[float, Field(gt=0, le=86_400), When("kind = pause|slow")] = 1.0
    """The delay in wall-clock seconds."""
    neighbours: Annotated[tuple[DeviceNumber, ...], When("kind = mute|corrupt")] = ()
    """The affected receivers; all if empty."""

    def _conflicts(self) -> Iterator[str]:
        return (f"{name}: has no effect with kind = {self.kind}" for name in self._without_effect())

    def holds(self, round_: int) -> bool:
        """Say whether a round has the fault."""
        return self.round <= round_ < self.round + self.rounds

    def hits(self, sender: int, receiver: int) -> bool:
        """Say whether frames from one device to another are lost or damaged while it holds."""
        match self.kind:
            case "partition":
                return (sender in self.devices) != (receiver in self.devices)
            case "mute" | "corrupt":
                return sender in self.devices and receiver in (self.neighbours or (receiver,))
            case _:
                return False
