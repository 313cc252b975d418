"""The link to one neighbour on another host: the choice of its route, and whether it is alive.

Both ends dial each other. A device sends on the best connection that is up:

    direct      its own connection to the neighbour's port
    reversed    the neighbour's connection to its own port
    relayed     the connection that the relay has spliced; both ends dial the relay if they have no other one

Each end decides for itself, so a route is found and replaced without the coordinator. Only keys prove who has
dialed; without keys, a link is direct or has no route.
"""
# See docs/decisions/transport.md#routes-and-the-relay

from collections.abc import Callable, Iterable
from time import monotonic
from typing import NamedTuple

import zmq

from node.transport.remote.connection import STALLED_RETRANSMISSIONS, STALLED_WALL_S, Connection
from node.transport.remote.dialer import Dialer, DialSettings, Socket
from protocol.host.network.large_messages import describe_large_loss
from protocol.host.notes import warn
from protocol.wire.traffic import LinkTraffic, Route

DIRECT_WALL_S = 2.0
"""How long a new link waits for a direct connection before it takes another route."""
CLOSED_WALL_S = 1.0
"""A neighbour that has closed its connections counts as dead unless it is back within this time."""
PROGRESS_BYTES = 1024
"""Bytes of an incomplete message that count as progress; more than a handshake or a heartbeat."""
NUM_STALLS, EARLY_BYTES, EARLY_WALL_S = 3, 4096, 60.0
"""Large packets are lost if so many connections in a row stall, each new one so early."""
DISTANT_WALL_S, SLOW_BYTES_PER_S = 0.005, 100e6 / 8
"""A link with a longer round trip and a lower throughput is slow. On a near one, the throughput that was
measured may only show that frames were small."""


class Endpoint(NamedTuple):
    """Where a neighbour is dialed, and how it is recognised."""

    address: str
    """Empty if the neighbour cannot be dialed."""
    public_key: str | None = None
    relay_ticket: str = ""


class Link:
    """The connections between this device and one process of a neighbour."""

    def __init__(
        self,
        settings: DialSettings,
        router: Socket,
        endpoint: Endpoint,
        watch: Callable[[Dialer, bool], None],
        *,
        device: int,
        dial_s: float,
    ) -> None:
        """watch: is called with each dialer, and whether it is new or about to be closed.

        device: the neighbour. dial_s: when to dial, unless the neighbour does so earlier.
        """
        self._settings, self._router, self._endpoint, self._watch = settings, router, endpoint, watch
        self._dial_s = self._down_since_s = dial_s
        self._direct: Dialer | None = None
        self._relayed: Dialer | None = None
        self._inbound: Connection | None = None
        self._inbound_id = b""
        self._connections: list[Connection] = []
        """Connections, streams included, whose last bytes are not in `_ended` yet."""
        self._cut: list[Connection] = []
        self._ended = LinkTraffic()
        self._last: dict[Route, Connection] = {}
        self._received_bytes = 0
        self._was_closed = False
        self._device, self._num_stalls, self._stalled_s = device, 0, 0.0
        self._before_stall: list[Connection] = []
        """The connections at the last stall; a single outage stalls them all."""
        self.route: Route | None = None
        self.has_had_route = False

    @property
    def is_open_both_ways(self) -> bool:
        """Whether each end has dialed the other, which a stream needs."""
        return self.route == "direct" and self._inbound is not None and self._inbound.is_open

    @property
    def wants_stream(self) -> bool:
        """Whether large payloads should take a stream.

        On a slow link the faster cipher gains nothing, and TCP would need rounds to find the rate of a second
        connection.
        """
        if not self.is_open_both_ways:
            return False
        if self._last["direct"].state.min_round_trip_wall_s < DISTANT_WALL_S:
            return True
        traffic = self.traffic
        return traffic.bytes_sent >= SLOW_BYTES_PER_S * traffic.sending_wall_s

    def is_settled(self, now_s: float) -> bool:
        """Say whether the link has a route, and a better one had time to appear."""
        return self.route == "direct" or (self.route is not None and now_s > self._dial_s + DIRECT_WALL_S)

    def is_new(self, now_s: float) -> bool:
        """Say whether the first route may still be found in a moment."""
        return not self.has_had_route and now_s < self._dial_s + 2 * DIRECT_WALL_S

    def down_wall_s(self, now_s: float) -> float:
        """Return for how long the link has had no route."""
        return 0.0 if self.route else now_s - self._down_since_s

    def is_closed(self, now_s: float) -> bool:
        """Say whether the neighbour has ended its connections, rather than the network or the relay."""
        was_relay_away = self._relayed is not None and "relayed" in self._last and self._relayed.has_failed
        is_over = now_s > self._down_since_s + CLOSED_WALL_S
        return self.route is None and self._was_closed and is_over and not was_relay_away

    def accept(self, routing_id: bytes, connection: Connection) -> None:
        """Note a connection that the neighbour has opened to this device's port."""
        if self._inbound:
            self._inbound.cut()  # the neighbour has given it up, but this end may not have noticed
        self._inbound, self._inbound_id = connection, routing_id

    def update(self, now_s: float) -> bool:
        """Dial what is due, and choose the route; return whether frames that were sent may have been lost."""
        for dialer in filter(None, (self._direct, self._relayed)):
            dialer.update()  # first: a connection may have been made during training
        self._dial(now_s)
        offered: dict[Route, Connection | None] = {
            "direct": self._direct.connection if self._direct else None,
            "reversed": self._inbound,
            "relayed": self._relayed.connection if self._relayed else None,
        }
        up = {route: one for route, one in offered.items() if one and one.is_open}
        is_replaced = any(self._last.get(route, one) is not one for route, one in up.items())
        self._connections += [one for route, one in up.items() if self._last.get(route) is not one]
        self._last |= up
        may_turn = self._settings.keys and (self.has_had_route or now_s >= self._dial_s + DIRECT_WALL_S)
        before, self.route = self.route, next((route for route in up if route == "direct" or may_turn), None)
        if before and not self.route:
            self._down_since_s, self._was_closed = now_s, not self._last[before].state.is_unanswered
        has_changed = self.has_had_route and self.route is not None and (is_replaced or self.route != before)
        self.has_had_route |= self.route is not None
        return has_changed

    def _dial(self, now_s: float) -> None:
        address, public_key, ticket = self._endpoint
        if self._direct is None and address and (now_s >= self._dial_s or self._inbound):
            self._direct = self._open()
            self._direct.dial(address, public_key)
        if self._relayed and not self._relayed.connection and self.route in ("direct", "reversed"):
            self._close(self._relayed, 0.0)
            self._relayed = None
        has_other = self.route or (self._inbound and self._inbound.is_open)
        needs_relay = not (has_other or self._relayed) and now_s >= self._down_since_s + DIRECT_WALL_S
        if needs_relay and self._settings.keys and self._settings.relay and ticket and public_key:
            self._relayed = self._open(ticket)
            self._relayed.dial_relay(public_key)

    def _open(self, ticket: str = "") -> Dialer:
        dialer = Dialer(self._settings, ticket)
        self._watch(dialer, True)
        return dialer

    def _close(self, dialer: Dialer, linger_s: float) -> None:
        self._watch(dialer, False)
        dialer.close(linger_s)

    def begin_message(self) -> Socket:
        """Return the socket that takes the parts of a message; raises zmq.Again if it has no room."""
        if self.route != "reversed":
            dialer = self._direct if self.route == "direct" else self._relayed
            assert dialer is not None
            return dialer.socket
        try:
            self._router.send(self._inbound_id, zmq.NOBLOCK | zmq.SNDMORE)
        except zmq.ZMQError as error:
            if error.errno == zmq.EHOSTUNREACH and self._inbound:
                self._inbound.is_open = False
            raise zmq.Again from error
        return self._router

    def refresh(self, streams: Iterable[int]) -> None:
        """Read the state of all connections, and cut those that have stalled; streams: their descriptors."""
        known = {one.descriptor for one in self._connections if one.refresh()}
        # A stream lists its descriptor until it notices the cut; its bytes have been counted already.
        self._cut = [one for one in self._cut if one.has_descriptor]
        known |= {one.descriptor for one in self._cut}
        self._connections += [Connection(descriptor) for descriptor in streams if descriptor not in known]
        for connection in self._connections:
            # Between rare keepalives, silence is normal, and one retransmission would look like a stall.
            idle_s = self._settings.keepalive_wall_s
            is_overdue = not idle_s or connection.state.silent_wall_s > idle_s + STALLED_WALL_S
            is_overdue |= connection.state.num_retransmissions >= STALLED_RETRANSMISSIONS
            if connection.is_open and connection.is_stalled and is_overdue:
                self._count_stall(connection)
                connection.cut()
                self._cut.append(connection)
            if not connection.is_open:
                self._ended += _traffic_of(connection)
        self._connections = [one for one in self._connections if one.is_open]

    def _count_stall(self, connection: Connection) -> None:
        if connection.state.has_unacknowledged and connection not in self._before_stall:
            self._before_stall = list(self._connections)
            is_soon, self._stalled_s = monotonic() < self._stalled_s + EARLY_WALL_S, monotonic()
            is_early = is_soon and connection.state.bytes_acked <= EARLY_BYTES
            self._num_stalls = self._num_stalls + 1 if is_early else 1
            if self._num_stalls == NUM_STALLS:
                warn(describe_large_loss(f"device {self._device}"))

    @property
    def traffic(self) -> LinkTraffic:
        """The traffic since the link was opened, as of the last `refresh`."""
        return sum(map(_traffic_of, self._connections), self._ended).model_copy(update={"route": self.route})

    @property
    def round_trip_wall_s(self) -> float | None:
        """The round trip on the route; only to the relay for a relayed link. None if it is not known."""
        return (self._last[self.route].state.round_trip_wall_s or None) if self.route else None

    @property
    def is_sending(self) -> bool:
        """Whether the kernel holds bytes that the other end has not acknowledged."""
        return self.is_congested or any(one.state.has_unacknowledged for one in self._connections)

    @property
    def is_congested(self) -> bool:
        """Whether the kernel holds bytes that it could not send yet."""
        return any(one.state.has_unsent for one in self._connections)

    def has_progressed(self) -> bool:
        """Say whether a fair number of bytes have arrived since this was last true."""
        received = self.traffic.bytes_received
        if has_progressed := received >= self._received_bytes + PROGRESS_BYTES:
            self._received_bytes = received
        return has_progressed

    def discount(self, num_bytes: int) -> None:
        """Let bytes that belong to no frame not count as progress."""
        self._received_bytes += num_bytes

    def close(self, linger_s: float) -> None:
        """Close the outbound connections; queued frames are still sent for up to linger_s."""
        for dialer in filter(None, (self._direct, self._relayed)):
            self._close(dialer, linger_s)

    def cut(self) -> None:
        """End all connections at once, including the one that the neighbour has opened."""
        self.close(0.0)
        if self._inbound:
            self._inbound.cut()


def _traffic_of(connection: Connection) -> LinkTraffic:
    state = connection.state
    return LinkTraffic(
        bytes_sent=state.bytes_acked, bytes_received=state.bytes_received, sending_wall_s=state.busy_wall_s
    )
