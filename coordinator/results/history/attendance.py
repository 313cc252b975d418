"""Which devices take part in a run, according to its events; for summaries, views and resume points."""

from typing import Literal, NamedTuple

from coordinator.results.log.events import Died, Event, Left


class Status(NamedTuple):
    """Whether a device takes part, and why not."""

    state: Literal["alive", "lost", "left", "absent"] = "alive"
    reason: str = ""


class Attendance:
    """The devices that do not take part after the events so far; all others are alive."""

    def __init__(self) -> None:
        self.died: list[Died] = []
        """Deaths of devices that have not returned."""
        self.absent = set[int]()
        """Devices that have not joined since the start, or since the last resume."""
        self.left: list[Left] = []
        self.finished: dict[int, int] = {}
        """Device -> its rounds, for scripts whose loops have ended."""

    def add(self, event: Event) -> None:
        """Add an event."""
        match event.kind:  # isinstance is slow when it fails
            case "started":
                self.absent = set(event.absent)
            case "resumed":  # an absent device that is back gets a `Joined` next
                self.died = [death for death in self.died if death.device not in event.returned]
                self.absent |= set(event.absent) - self.missing
            case "died":
                self.died.append(event)
            case "joined" | "returned":  # a view that begins at a resume takes the lost for absent
                self.absent.discard(event.device)
                self.died = [death for death in self.died if death.device != event.device]
            case "left":
                self.left.append(event)
            case "finished":
                self.finished[event.device] = event.rounds

    @property
    def missing(self) -> set[int]:
        """Devices that are lost or absent."""
        return {death.device for death in self.died} | self.absent

    @property
    def gone(self) -> set[int]:
        """Devices that are missing, or have left."""
        return self.missing | {event.device for event in self.left}

    def statuses(self, num_devices: int, why_absent: str = "has not joined yet") -> list[Status]:
        """Return the status of each device."""
        gone = dict.fromkeys(self.absent, Status("absent", why_absent))
        gone |= {event.device: Status("lost", event.reason) for event in self.died}
        gone |= {event.device: Status("left", event.reason) for event in self.left}
        return [gone.get(device, Status()) for device in range(num_devices)]
