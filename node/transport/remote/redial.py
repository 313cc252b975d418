"""Dials again where ZeroMQ gives up: after a protocol error, such as the error page of a proxy."""

from dataclasses import dataclass
from math import inf
from time import monotonic

import zmq

from protocol.host.network.connections import Socket

MIN_PAUSE_WALL_S, MAX_PAUSE_WALL_S = 0.1, 2.0
REDIAL_EVENTS = zmq.Event.HANDSHAKE_SUCCEEDED | zmq.Event.DISCONNECTED | zmq.Event.CONNECT_RETRIED


@dataclass
class Redial:
    """Watches one socket. ZeroMQ has given up if CONNECT_RETRIED does not follow DISCONNECTED at once."""

    socket: Socket
    _due_s: float = inf
    _pause_s: float = MIN_PAUSE_WALL_S

    def note(self, event: int) -> None:
        """Take the next event of a monitor that includes REDIAL_EVENTS."""
        self._due_s = monotonic() + self._pause_s if event == zmq.Event.DISCONNECTED else inf
        if event == zmq.Event.HANDSHAKE_SUCCEEDED:
            self._pause_s = MIN_PAUSE_WALL_S

    def dial_if_due(self, url: str) -> bool:
        """Return whether the socket had to dial again, in which case its queued messages are lost."""
        if self._due_s == inf or monotonic() < self._due_s:
            return False
        self.socket.disconnect(url)  # otherwise `connect` does nothing
        self.socket.connect(url)
        longest_s = max(MAX_PAUSE_WALL_S, int(self.socket.get(zmq.RECONNECT_IVL_MAX)) / 1000)
        self._due_s, self._pause_s = inf, min(2 * self._pause_s, longest_s)
        return True
