"""The kernel's view of a TCP connection whose descriptor belongs to ZeroMQ or to a stream."""

import socket
from contextlib import suppress

from protocol.host.network.connections import borrowed
from protocol.host.system import TcpState, tcp_state

STALLED_WALL_S = 8.0
"""A connection whose segments remain unanswered for so long has lost its path, as after a change of address.

A slow link acknowledges something in every round trip, and the host of a stopped process still answers.
"""
STALLED_RETRANSMISSIONS = 6
"""They take at least 12 s. A path that loses only large segments is not silent meanwhile."""


class Connection:
    """One connection; its descriptor may be closed and used again at any time."""

    def __init__(self, descriptor: int) -> None:
        self.descriptor = descriptor
        self._ends = self._read_ends()
        self.state = TcpState()
        """As of the last `refresh`; all zero if the system does not tell."""
        self.is_open = self._ends is not None

    @property
    def local_port(self) -> int | None:
        """The port at this end; None if the descriptor was no TCP connection."""
        return self._ends[0][1] if self._ends else None

    @property
    def remote_port(self) -> int | None:
        """The port at the other end; None if the descriptor was no TCP connection."""
        return self._ends[1][1] if self._ends else None

    @property
    def is_stalled(self) -> bool:
        """Whether the other host has stopped acknowledging."""
        is_silent = self.state.is_unanswered and self.state.silent_wall_s > STALLED_WALL_S
        return is_silent or self.state.num_retransmissions >= STALLED_RETRANSMISSIONS

    @property
    def has_descriptor(self) -> bool:
        """Whether the descriptor is still that of this connection, as it is for a while after a cut."""
        return self._ends is not None and self._read_ends() == self._ends

    def refresh(self) -> bool:
        """Read the state; return whether the connection is still open."""
        if not self.is_open:
            return False
        old = new = self.state
        with suppress(OSError), borrowed(self.descriptor) as stream:
            new = tcp_state(stream) or old
        # Only now, since the owner may give the descriptor to another connection at any time.
        self.is_open = self._read_ends() == self._ends
        # Reports carry the growth of these counters, and the coordinator refuses a negative one.
        if self.is_open and new.bytes_acked >= old.bytes_acked and new.bytes_received >= old.bytes_received:
            self.state = new
        return self.is_open

    def send(self, data: bytes) -> None:
        """Write a few bytes past the connection's owner, unless the connection has ended."""
        if self.refresh():
            with suppress(OSError), borrowed(self.descriptor) as stream:
                stream.send(data, socket.MSG_DONTWAIT)

    def cut(self) -> None:
        """End the connection; its owner notices that, and closes the descriptor."""
        if self.refresh():
            with suppress(OSError), borrowed(self.descriptor) as stream:
                stream.shutdown(socket.SHUT_RDWR)
        self.is_open = False

    def _read_ends(self) -> tuple[tuple[str, int], tuple[str, int]] | None:
        with suppress(OSError), borrowed(self.descriptor) as stream:
            here, there = stream.getsockname(), stream.getpeername()
            if isinstance(here, tuple):
                return here[:2], there[:2]
        return None
