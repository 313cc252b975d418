"""An outbound ZeroMQ connection to one neighbour, direct or through the relay. Frames pass both ways."""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from typing import TypeAlias
from urllib.parse import urlsplit
from uuid import uuid4

import zmq
from zmq.utils.monitor import parse_monitor_message, recv_monitor_message

from node.host.addresses import needs_ipv6
from node.transport.remote.connection import Connection
from node.transport.remote.redial import REDIAL_EVENTS, Redial
from protocol.host.network.connections import (
    CONNECT_TIMEOUT_MS,
    REMOTE_HANDSHAKE_WALL_S,
    Keys,
    monitored,
    require_keys,
    use_key,
)
from protocol.host.threads import start_thread

Socket: TypeAlias = "zmq.Socket[bytes]"

KEEPALIVE_WALL_S = 2
"""Interval of TCP keepalives. They also keep the mapping in a NAT router alive."""
MAX_UNANSWERED = 6
MAX_REDIAL_WALL_S = 2.0
"""Longest pause between two attempts to reach a neighbour directly."""
_EVENTS = REDIAL_EVENTS | zmq.Event.CONNECTED | zmq.Event.CLOSED
CUT_WALL_S = 2.0
"""How long ZeroMQ has to notice that a connection was cut."""


@dataclass(frozen=True)
class DialSettings:
    """What all outbound connections of one device have in common."""

    context: "zmq.Context[Socket]"
    name: str
    """The sender that neighbours see if there are no keys."""
    keys: Keys | None
    queue_frames: int
    max_part_bytes: int
    relay: str = ""
    """URL of the relay; empty if there is none."""
    skips_congested: bool = False
    """Whether a link that is still busy with an earlier exchange gets no frames of the current one."""
    keepalive_wall_s: int = 0
    """As `runtime.keepalive_wall_s`."""


def keep_alive(socket: Socket, idle_wall_s: int) -> None:
    """Let the connections of a socket end if the host at the other end is gone; idle_wall_s 0: default."""
    socket.set(zmq.TCP_KEEPALIVE, 1)
    socket.set(zmq.TCP_KEEPALIVE_IDLE, idle_wall_s or KEEPALIVE_WALL_S)
    socket.set(zmq.TCP_KEEPALIVE_INTVL, KEEPALIVE_WALL_S)
    socket.set(zmq.TCP_KEEPALIVE_CNT, MAX_UNANSWERED)


class Dialer:
    """A DEALER that dials until it is closed, and queues messages only while it is connected."""

    def __init__(self, settings: DialSettings, ticket: str = "") -> None:
        """ticket: for `dial_relay`."""
        self._settings = settings
        self._opened = ExitStack()
        self.socket: Socket = settings.context.socket(zmq.DEALER)
        self.monitor = self._opened.enter_context(monitored(self.socket, _EVENTS))
        self._relay_port = urlsplit(settings.relay).port if ticket else None
        if ticket:
            self.monitor = self._opened.enter_context(showing_ticket(self.monitor, ticket, self._relay_port))
        self.connection: Connection | None = None
        """The connection whose handshake has succeeded; None while there is none."""
        self._descriptor = -1
        self._at_relay: Connection | None = None
        """The connection that has shown its ticket, and waits for the neighbour's."""
        self.has_failed = False
        """Whether an attempt to connect has failed since the last handshake."""
        self._redial, self._url = Redial(self.socket), settings.relay
        self.socket.set(zmq.CONNECT_TIMEOUT, CONNECT_TIMEOUT_MS)
        self.socket.set(zmq.IMMEDIATE, 1)
        self.socket.set(zmq.RCVTIMEO, 0)  # the end of a connection takes its unread messages away
        self.socket.set(zmq.SNDHWM, settings.queue_frames)
        self.socket.set(zmq.RCVHWM, settings.queue_frames)
        self.socket.set(zmq.MAXMSGSIZE, settings.max_part_bytes)
        self.socket.set(zmq.RECONNECT_IVL_MAX, 1000 * settings.keepalive_wall_s)
        keep_alive(self.socket, settings.keepalive_wall_s)

    def dial(self, address: str, public_key: str | None) -> None:
        """Connect to the neighbour's own port. An empty message announces each new connection."""
        if self._settings.keys and public_key:  # without a name, which another peer could take first
            use_key(self.socket, self._settings.keys.own, public_key)
        else:
            self.socket.set_string(zmq.ROUTING_ID, self._settings.name)
        self.socket.set(zmq.PROBE_ROUTER, 1)
        self.socket.set(zmq.HANDSHAKE_IVL, round(1000 * REMOTE_HANDSHAKE_WALL_S))
        if not self._settings.keepalive_wall_s:
            self.socket.set(zmq.RECONNECT_IVL_MAX, round(1000 * MAX_REDIAL_WALL_S))
        self.socket.set(zmq.IPV6, needs_ipv6(address))
        self.socket.connect(address)
        self._url = address

    def dial_relay(self, public_key: str) -> None:
        """Connect through the relay, which passes bytes on once the neighbour has dialed it, too.

        A thread shows the ticket on each new connection. ZeroMQ's SOCKS5 client could do that by itself, but
        libzmq 4.3.5 aborts the process if such a socket is closed after a failed attempt. The end with the
        smaller public key is the server of the CurveZMQ handshake.
        """
        keys, relay = self._settings.keys, self._settings.relay
        assert keys is not None
        if keys.own.public < public_key:
            require_keys(self.socket, keys.own)
            # If ZeroMQ dialed again after a broken handshake, the guard's answer about the old connection
            # could reach the new one, and libzmq 4.3.5 would abort the process. `update` dials instead.
            self.socket.set(zmq.RECONNECT_STOP, zmq.ReconnectStop.HANDSHAKE_FAILED)
        else:
            use_key(self.socket, keys.own, public_key)
        self.socket.set(zmq.IPV6, needs_ipv6(relay))
        self.socket.set(zmq.HANDSHAKE_IVL, 0)  # the neighbour may come much later
        self.socket.connect(relay)

    def update(self) -> None:
        """Handle the events of the connection."""
        is_new = False
        while int(self.monitor.get(zmq.EVENTS)) & zmq.POLLIN:
            event = recv_monitor_message(self.monitor)
            is_new, self._at_relay = event["event"] == zmq.Event.CONNECTED, None
            self._redial.note(event["event"])
            match event["event"]:
                case zmq.Event.CONNECTED:
                    self._descriptor = event["value"]
                case zmq.Event.HANDSHAKE_SUCCEEDED:
                    self.connection, self.has_failed = Connection(self._descriptor), False
                case zmq.Event.DISCONNECTED if self.connection:
                    self.connection.is_open = False
                    self.connection = None
                case zmq.Event.CLOSED:
                    self.has_failed = True
        self._redial.dial_if_due(self._url)
        if is_new and self._relay_port:
            new = Connection(self._descriptor)
            self._at_relay = new if new.remote_port == self._relay_port else None  # or it was reused
        if self._at_relay and self._at_relay.refresh() and self._at_relay.is_stalled:
            self._at_relay.cut()

    def close(self, linger_s: float) -> None:
        """Stop dialing; queued messages are still sent for up to linger_s."""
        self._opened.close()
        self.socket.close(linger=round(1000 * linger_s))


@contextmanager
def showing_ticket(monitor: Socket, ticket: str, relay_port: int | None) -> Iterator[Socket]:
    """Read the events of a dialer in a thread; yield a socket that receives them in place of `monitor`.

    The thread shows the ticket on each new connection to the relay. Otherwise a connection that is reset
    during long training would stay down, and look like a killed process.
    """
    address = f"inproc://tickets-{uuid4()}"
    with monitor.context.socket(zmq.PAIR) as reader, monitor.context.socket(zmq.PAIR) as writer:
        for end in (reader, writer):
            end.set(zmq.LINGER, 0)
            end.set_hwm(0)  # as for the monitor: no event may be lost
        reader.bind(address)
        writer.connect(address)
        thread = start_thread("ticket", _pass_on, monitor, writer, ticket.encode(), relay_port)
        try:
            yield reader
        finally:
            reader.send(b"")
            thread.join()


def _pass_on(monitor: Socket, writer: Socket, ticket: bytes, relay_port: int | None) -> None:
    """Pass events on until a message comes back; then end any handshake that the ticket has allowed."""
    in_handshake: Connection | None = None
    poller = zmq.Poller()
    poller.register(monitor, zmq.POLLIN)
    poller.register(writer, zmq.POLLIN)
    while writer not in dict(poller.poll()):
        parts = monitor.recv_multipart()
        event = parse_monitor_message(parts)
        in_handshake = None
        # After a further event, the connection has ended, and its descriptor may have been reused.
        if event["event"] == zmq.Event.CONNECTED and not monitor.poll(0):
            connection = Connection(event["value"])
            if connection.remote_port == relay_port:
                connection.send(ticket)  # ZeroMQ has sent only its signature, so no message is split
                in_handshake = connection
        writer.send_multipart(parts)
    # A closed socket continues its handshake until the guard has noticed the closing. If the guard was asked
    # about an earlier connection of that socket, libzmq 4.3.5 aborts the process at the next question.
    if in_handshake and not monitor.poll(0):
        in_handshake.cut()
        monitor.poll(round(1000 * CUT_WALL_S))
