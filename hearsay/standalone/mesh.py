"""The control links between a device and its neighbours: direct, reversed or relayed, as those for frames.

They have a port and a ZeroMQ context of their own, so that a thread can serve them while the device trains.
"""

import socket
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import partial
from time import monotonic
from typing import NamedTuple

import zmq

from node.host.addresses import needs_ipv6
from node.host.process_info import ProcessInfo
from node.transport.remote.connection import Connection
from node.transport.remote.dialer import Dialer, DialSettings, Socket, keep_alive
from node.transport.remote.link import Endpoint, Link
from protocol.errors import BadInput
from protocol.host.network.addresses import tcp_url
from protocol.host.network.connections import Keys, protected, receive_parts
from protocol.host.network.keys import KeyPair

MAX_MESSAGE_BYTES = 2**20
QUEUED_MESSAGES = 16
FLUSH_WALL_S = 1.0
"""How long the last messages may take to leave."""


class Contact(NamedTuple):
    """Where the control port of a device is, and how the device is recognised."""

    address: str
    """`tcp://HOST:PORT`; empty if it cannot be dialed."""
    public_key: str | None
    """None in a run without keys."""
    control_ticket: str = ""
    """Admits the holder to the relay, for its control link to this device."""
    frame_ticket: str = ""
    """The same for its frames."""


class Mesh:
    """The control links of one device. One thread uses it; any other may call `wake`."""

    def __init__(
        self, router: Socket, settings: DialSettings, host: str, alarm: tuple[socket.socket, socket.socket]
    ) -> None:
        self._router, self._settings = router, settings
        self._port = int(router.get_string(zmq.LAST_ENDPOINT).rpartition(":")[2])
        self.contact = Contact(tcp_url(host, self._port), settings.keys.own.public if settings.keys else None)
        self._links: dict[int, Link] = {}
        self._dialers: dict[Socket, int] = {}
        self.rerouted: set[int] = set()
        """Neighbours that may have missed messages, since a connection was replaced."""
        self._woken, self._waking = alarm
        self._poller = zmq.Poller()
        self._poller.register(router, zmq.POLLIN)
        self._poller.register(self._woken.fileno(), zmq.POLLIN)

    @classmethod
    @contextmanager
    def open(
        cls,
        device: int,
        key: KeyPair | None,
        place: ProcessInfo,
        port: int,
        relay: str,
        keepalive_wall_s: int = 0,
    ) -> Iterator["Mesh"]:
        """Listen at a port (0: any) of this host; raises BadInput if it is in use."""
        bind, keys = tcp_url(place.listens_at, port or "*"), Keys(own=key) if key else None
        alarm = socket.socketpair()
        with alarm[0], alarm[1], zmq.Context() as context, context.socket(zmq.ROUTER) as router:
            for end in alarm:
                end.setblocking(False)
            router.set(zmq.LINGER, round(1000 * FLUSH_WALL_S))
            router.set(zmq.RCVHWM, QUEUED_MESSAGES)
            router.set(zmq.SNDHWM, QUEUED_MESSAGES)
            router.set(zmq.MAXMSGSIZE, MAX_MESSAGE_BYTES)
            router.set(zmq.ROUTER_MANDATORY, 1)
            router.set(zmq.ROUTER_HANDOVER, 1)  # without keys, a new process has the routing id of the old
            router.set(zmq.IPV6, needs_ipv6(bind))
            keep_alive(router, keepalive_wall_s)
            with protected(router, QUEUED_MESSAGES * MAX_MESSAGE_BYTES, keys, is_remote=True):
                try:
                    router.bind(bind)
                except zmq.ZMQError as error:
                    raise BadInput(
                        f"cannot listen at {bind} ({error.strerror}); end the program that uses the port"
                    ) from error
                settings = DialSettings(
                    context,
                    str(device),
                    keys,
                    QUEUED_MESSAGES,
                    MAX_MESSAGE_BYTES,
                    relay,
                    keepalive_wall_s=keepalive_wall_s,
                )
                mesh = cls(router, settings, place.advertised_host, alarm)
                try:
                    yield mesh
                finally:
                    for link in mesh._links.values():
                        link.close(FLUSH_WALL_S)

    def connect(self, contacts: Mapping[int, Contact]) -> None:
        """Admit these neighbours only, and dial them."""
        if keys := self._settings.keys:
            keys.admitted.update({str(d): one.public_key for d, one in contacts.items() if one.public_key})
            keys.are_listed.set()
        for device, one in contacts.items():
            endpoint = Endpoint(one.address, one.public_key, one.control_ticket)
            watch = partial(self._watch, device)
            self._links[device] = Link(
                self._settings, self._router, endpoint, watch, device=device, dial_s=monotonic()
            )

    def _watch(self, device: int, dialer: Dialer, is_new: bool) -> None:
        for one in (dialer.socket, dialer.monitor):
            self._poller.register(one, zmq.POLLIN if is_new else 0)
        if is_new:
            self._dialers[dialer.socket] = device
        else:
            del self._dialers[dialer.socket]

    def cut(self, device: int) -> None:
        """End the connections of a neighbour, and admit it no longer."""
        if self._settings.keys:
            self._settings.keys.admitted.pop(str(device), None)
        if link := self._links.pop(device, None):
            link.cut()

    def wake(self) -> None:
        """End a wait in `receive`."""
        with suppress(BlockingIOError):  # earlier calls have done that
            self._waking.send(b"!")

    def receive(self, timeout_s: float) -> list[tuple[int, bytes]]:
        """Wait for messages or a change of a connection; return the messages with their senders."""
        messages = []
        for source, _ in self._poller.poll(round(1000 * timeout_s)):
            if source == self._woken.fileno():
                self._woken.recv(4096)
            elif source is self._router or source in self._dialers:
                for _ in range(QUEUED_MESSAGES * max(1, len(self._links))):
                    if not int(source.get(zmq.EVENTS)) & zmq.POLLIN:
                        break
                    messages += self._read(source)
        for device, link in self._links.items():
            link.refresh(())
            if link.update(monotonic()):
                self.rerouted.add(device)
        return messages

    def _read(self, source: Socket) -> list[tuple[int, bytes]]:
        routing_id = source.recv() if source is self._router else b""
        [part] = receive_parts(source, 1)
        name = routing_id.decode(errors="replace") if routing_id else str(self._dialers[source])
        if self._settings.keys:  # only keys prove who a peer is; the client of a handshake has checked it
            with suppress(zmq.ZMQError):
                name = str(part.get("User-Id"))
        device = int(name) if name.isdecimal() and len(name) < 10 else -1
        if device not in self._links:
            return []
        if len(part):
            return [(device, part.bytes)]
        if routing_id and (connection := Connection(int(part.get(zmq.SRCFD)))).local_port == self._port:
            self._links[device].accept(routing_id, connection)
        return []

    def send(self, device: int, message: bytes) -> bool:
        """Queue a message; False if the link has no route or no room."""
        if self.reaches(device):
            with suppress(zmq.Again):
                self._links[device].begin_message().send(message, zmq.NOBLOCK)
                return True
        return False

    def reaches(self, device: int) -> bool:
        """Say whether the link to a neighbour has a route."""
        return device in self._links and self._links[device].route is not None

    def find_closed(self) -> list[int]:
        """Return the neighbours that have ended their connections."""
        return [device for device, link in self._links.items() if link.is_closed(monotonic())]
