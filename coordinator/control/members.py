"""The devices that have joined a run, and how to find one by number, connection or process."""

from bisect import bisect_left, insort

from coordinator.control.member import Member, OutgoingMessage
from protocol.wire.messages.base import Message


class Members(list[Member]):
    """Devices in order of their number. Only once all have joined is a device's number its index."""

    def __init__(self) -> None:
        super().__init__()
        self.by_peer: dict[bytes, Member] = {}
        """Device behind each peer of the control socket."""
        self.by_process: dict[tuple[str, int], Member] = {}
        """Device of each process, by host and process id."""

    def add(self, member: Member) -> None:
        """Insert a device at its place."""
        insort(self, member, key=lambda m: m.device)

    def find(self, device: int) -> Member | None:
        """Return a device if it has joined."""
        place = bisect_left(self, device, key=lambda m: m.device)
        found = self[place : place + 1]
        return found[0] if found and found[0].device == device else None

    def of(self, device: int) -> Member:
        """Return a device that has joined."""
        member = self.find(device)
        assert member is not None
        return member

    def first_free(self) -> int:
        """Return the lowest device number that no process has yet."""
        return bisect_left(range(len(self)), True, key=lambda place: self[place].device > place)

    def connect(self, member: Member, peer: bytes, pid: int, host: str) -> None:
        """Record the process of a device, and by which peer of the control socket it is reached."""
        self.by_peer.pop(member.peer, None)
        if self.by_process.get((member.host, member.pid)) is member:  # the system may have used the id again
            del self.by_process[member.host, member.pid]
        member.peer, member.pid, member.host = peer, pid, host
        self.by_peer[peer] = self.by_process[host, pid] = member

    def to_active(self, message: Message) -> list[OutgoingMessage]:
        """Address a message to every device that is neither done nor lost."""
        return [OutgoingMessage(m.peer, message) for m in self if m.active]
