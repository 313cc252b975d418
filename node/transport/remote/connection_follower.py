"""The current connection of a ZeroMQ socket that dials again by itself."""

from collections.abc import Iterator
from contextlib import contextmanager

import zmq
from zmq.utils.monitor import recv_monitor_message

from node.transport.remote.connection import Connection
from node.transport.remote.redial import REDIAL_EVENTS, Redial
from protocol.host.network.connections import Socket, monitored

_POLLIN = int(zmq.POLLIN)
"""A plain number, since arithmetic on enums is slow, and each round checks for events."""


class ConnectionFollower:
    """Follows the events of one socket. A connection that ends loses the messages that it had accepted."""

    def __init__(self, monitor: Socket, redial: Redial) -> None:
        self._monitor, self.redial = monitor, redial
        self._descriptor = -1
        self.connection: Connection | None = None
        """The connection whose handshake has succeeded, as of the last `has_lost_one`."""

    @classmethod
    @contextmanager
    def open(cls, socket: Socket) -> Iterator["ConnectionFollower"]:
        """Follow a socket that has not dialed yet."""
        with monitored(socket, REDIAL_EVENTS | zmq.Event.CONNECTED) as monitor:
            yield cls(monitor, Redial(socket))

    def has_lost_one(self) -> bool:
        """Say whether a connection has ended after its handshake, since the last call."""
        has_lost = False
        while int(self._monitor.get(zmq.EVENTS)) & _POLLIN:
            event = recv_monitor_message(self._monitor)
            self.redial.note(event["event"])
            has_lost |= self.connection is not None  # any further event follows its end
            self.connection = None
            if event["event"] == zmq.Event.CONNECTED:
                self._descriptor = event["value"]
            elif event["event"] == zmq.Event.HANDSHAKE_SUCCEEDED:
                self.connection = Connection(self._descriptor)
        return has_lost
