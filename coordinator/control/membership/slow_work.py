"""Passes on that a slow device advances: waits for it reach through the whole graph."""

from collections.abc import Sequence
from dataclasses import dataclass, field

from coordinator.control.member import Member, OutgoingMessage
from protocol.wire.messages.base import Working


@dataclass
class SlowWork:
    """Heartbeats of all devices, of which each device hears one per round and interval."""

    interval_s: float
    heard_s: float = float("-inf")
    """When a device last advanced."""
    _passed_s: dict[int, float] = field(default_factory=dict)

    def pass_on(self, working: Working, members: Sequence[Member], now_s: float) -> list[OutgoingMessage]:
        """Return the messages for a heartbeat."""
        self.heard_s = now_s
        self._passed_s = {k: at_s for k, at_s in self._passed_s.items() if now_s - at_s < self.interval_s}
        if any(round_ <= working.round for round_ in self._passed_s):
            return []
        self._passed_s[working.round] = now_s
        return [OutgoingMessage(member.peer, working) for member in members if member.active]
