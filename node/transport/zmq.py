"""Frames over ZeroMQ: one ROUTER to receive, one DEALER per neighbour to send, without copying payloads.

`tcp://` connects processes and hosts. An `inproc://` address opens no port: the only worker of a run
binds one, since its frames go through mailboxes (in_worker.py).

No frame is lost without being counted. A DEALER queues messages for its peer up to its high-water mark and
then refuses more: `send` returns False, and the caller counts that. The ROUTER reads up to its own mark per
peer and leaves the rest to TCP's flow control. Both marks are numbers of messages, derived from a limit in
bytes.

With keys, frames are encrypted, and come from neighbours only. Large payloads may take other ways (ways.py),
and links to other hosts find their own route (remote/).
"""

from collections import deque
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, nullcontext, suppress
from math import ceil
from time import monotonic
from typing import Self, TypeAlias
from urllib.parse import urlsplit

import zmq

from node.host.addresses import needs_ipv6
from node.host.turns import Poller
from node.transport.payloads import SendBuffer
from node.transport.remote.dialer import DialSettings, keep_alive
from node.transport.remote.link import Endpoint
from node.transport.remote.links import UPDATE_WALL_S, RemoteLinks
from node.transport.shared_folder import BufferFolder
from node.transport.streams.incoming import IncomingStreams, Limits
from node.transport.streams.outgoing import OutgoingStreams
from node.transport.transport import Awaited, Delivery, Outlook, Transport
from node.transport.ways import MAX_PARTS, PayloadWays
from protocol.errors import SiteUnusable
from protocol.host.network.addresses import is_remote, tcp_url
from protocol.host.network.connections import CONNECT_TIMEOUT_MS, Keys, protected, receive_parts, use_key
from protocol.host.system import batch_scheduling
from protocol.wire.frame import HEADER_BYTES
from protocol.wire.messages.from_coordinator import Neighbour, Start
from protocol.wire.traffic import LinkTraffic, Route

Context: TypeAlias = "zmq.Context[zmq.Socket[bytes]]"
Socket: TypeAlias = "zmq.Socket[bytes]"

MIN_QUEUED_FRAMES = 4
"""Frames of two rounds in flight: parameters and an acknowledgement in each."""
MAX_WAITING_FRAMES = 256
"""Frames without their payloads that are read in one call of `receive`."""
OVERSIZE_FACTOR = 4
"""Frames up to this many times the right size are received and counted; larger ones close the connection."""
CURVE_BYTES = 1024
"""Room for what CurveZMQ adds to a message, and for its handshake with messages of up to about 500 bytes."""
ROUTES_WALL_S = 10.0
"""How long a device looks for the routes to its neighbours before the first round."""
ADMISSION_WALL_S = 1.0
"""How long a device that joins lets its neighbours dial first; they may not have been told of it yet."""


def create_context() -> Context:
    """Return the ZeroMQ context for the devices of a process, with sockets for any number of neighbours."""
    context: Context = zmq.Context()
    context.set(zmq.MAX_SOCKETS, context.get(zmq.SOCKET_LIMIT))
    # The first socket starts the I/O thread. On busy cores, each message would else interrupt a local step.
    with batch_scheduling():
        context.socket(zmq.PAIR).close()
    return context


class ZmqTransport(Transport):
    """One device's sockets for frames."""

    def __init__(
        self,
        context: Context,
        router: Socket,
        name: str,
        limits: Limits,
        *,
        shares_memory: bool,
        folder: BufferFolder | None,
        keys: Keys | None,
        relay: str,
        stream_port: int,
        skips_congested: bool,
        keepalive_wall_s: int,
    ) -> None:
        self.address = router.get_string(zmq.LAST_ENDPOINT)
        self.public_key = keys.own.public if keys else None
        self._context = context
        self._router = router
        self._name = name
        self._queue_frames = limits.num_payloads
        self._dealers: dict[int, Socket] = {}
        self._poller = Poller()
        self._poller.register(router, zmq.POLLIN)
        self._frame_poller = zmq.Poller()
        """For a look without waiting, since each socket of a poller costs a system call."""
        self._frame_poller.register(router, zmq.POLLIN)
        self._unconnected: dict[str, Neighbour] = {}
        """Neighbours to connect to when their first frame arrives, by name."""
        self._on_demand = False
        """Whether the first frame for one of these connects to it, too."""
        self._keys = keys
        outgoing = (
            OutgoingStreams(_host(self.address), keys.own.public, limits.num_payloads, stream_port)
            if keys
            else None
        )
        incoming = IncomingStreams(limits, self._watch)
        self._ways = PayloadWays(
            incoming, outgoing, limits.num_payloads, shares_memory=shares_memory, folder=folder
        )
        self.large_payload_bytes = self._ways.large_payload_bytes
        settings = DialSettings(
            context,
            name,
            keys,
            limits.num_payloads,
            limits.payload_bytes,
            relay,
            skips_congested,
            keepalive_wall_s,
        )
        self._remote = RemoteLinks(settings, router, self._ways, (self._poller, self._frame_poller))
        self._awaited: Awaited = tuple
        self._has_remote_neighbours = False
        self._early: deque[Delivery] = deque()
        """Frames that arrived while the device waited for routes."""
        self._waker: Socket | None = None
        self._linger_s = 0.0

    @classmethod
    @contextmanager
    def open(
        cls,
        context: Context,
        bind: str,
        *,
        host: str = "",
        name: str,
        frame_bytes: int,
        model_bytes: int = 0,
        queue_bytes: int,
        num_pieces: int = 0,
        shares_memory: bool = False,
        folder: BufferFolder | None = None,
        keys: Keys | None = None,
        relay: str = "",
        skips_congested: bool = False,
        keepalive_wall_s: int = 0,
    ) -> Iterator[Self]:
        """Bind to an address (`tcp://HOST:*` lets the system choose the port); closes all sockets at the end.

        host: name or address at which neighbours reach this host, if it is not the address bound to. name:
        the sender that neighbours see. model_bytes: size of all parameters, which a device that returns
        receives in one frame. queue_bytes: limit for the queue of each neighbour. num_pieces: extra
        frames per round, if a round needs more than one; queues also hold those of two rounds, with their
        acknowledgements. shares_memory: whether large payloads may stay in shared memory. folder: where they
        lie then; None: in anonymous files. keys: None: frames are neither encrypted nor authenticated.
        relay, skips_congested, keepalive_wall_s: as in `DialSettings`. With a fixed port, streams use the
        next one. Raises BadInput if that port is in use.
        """
        router: Socket = context.socket(zmq.ROUTER)
        queue_frames = max(MIN_QUEUED_FRAMES, queue_bytes // frame_bytes) + 4 * num_pieces
        router.set(zmq.RCVHWM, queue_frames)
        largest = max(OVERSIZE_FACTOR * (frame_bytes + HEADER_BYTES), model_bytes)
        max_part_bytes = largest + CURVE_BYTES
        router.set(zmq.MAXMSGSIZE, max_part_bytes)
        router.set(zmq.SNDHWM, queue_frames)
        router.set(zmq.ROUTER_MANDATORY, 1)  # for reversed links: a frame is refused instead of dropped
        is_reachable = bind.startswith("tcp:")  # by strangers
        if is_remote(bind):
            keep_alive(router, keepalive_wall_s)
        linger_s = 0.0
        try:
            router.set(zmq.IPV6, needs_ipv6(bind))
            guard = protected(router, queue_frames * max_part_bytes, keys, is_remote=is_remote(bind))
            with guard if is_reachable else nullcontext():
                port = _bind(router, bind)
                transport = cls(
                    context,
                    router,
                    name,
                    Limits(queue_frames, max_part_bytes),
                    shares_memory=shares_memory,
                    folder=folder,
                    keys=keys,
                    relay=relay,
                    stream_port=port and port + 1,
                    skips_congested=skips_congested,
                    keepalive_wall_s=keepalive_wall_s,
                )
                if host:
                    transport.address = tcp_url(host, transport.address.rpartition(":")[2])
                if folder:
                    folder.remove_abandoned()
                try:
                    yield transport
                finally:
                    linger_s = transport._linger_s
                    transport.flush(0.0)
                    transport._ways.incoming.close()
                    if folder:
                        folder.leave()
        finally:
            router.close(linger=round(1000 * linger_s))

    @property
    def is_between_hosts(self) -> bool:
        """Whether this device has announced an address that is meant for other hosts."""
        return is_remote(self.address)

    def wake_on(self, socket: Socket) -> None:
        """Let a message on another socket, such as the coordinator's, end a wait for frames."""
        self._poller.register(socket, zmq.POLLIN)
        self._waker = socket

    def _watch(self, descriptor: int) -> None:
        self._poller.register(descriptor, zmq.POLLIN)

    def meet(self, start: Start, awaited: Awaited) -> None:
        """Connect to all neighbours, or only when needed if links change."""
        self._awaited = awaited
        self._has_remote_neighbours = any(is_remote(n.address) for n in start.neighbours)
        self.admit({n.device: n.public_key for n in start.neighbours if n.public_key})
        joins = start.resume is not None and start.resume.joins
        # A device that joins is admitted once it has been told of; a refusal would cost seconds.
        awaits_admission = bool(self._keys and joins)
        self._on_demand = start.links_change and not awaits_admission
        for neighbour in start.neighbours:
            if not neighbour.address:  # it died before the coordinator came
                continue
            if awaits_admission and is_remote(neighbour.address):  # it may be unable to dial this device
                self._connect_to(neighbour, delay_s=ADMISSION_WALL_S)
            elif awaits_admission or start.links_change:
                self._unconnected[str(neighbour.device)] = neighbour
            else:
                self._connect_to(neighbour)

    def find_routes(self, attend: Callable[[], object]) -> dict[int, Route | None]:
        """Wait until all links to other hosts have a route, or for ROUTES_WALL_S; return the routes.

        attend: is called meanwhile, and may raise.
        """
        end_s = monotonic() + ROUTES_WALL_S
        while not self._remote.are_settled and monotonic() < end_s:
            self._advance_links()
            attend()
        return self._remote.routes

    def _advance_links(self) -> None:
        """Wait a moment for connections, and keep the frames that arrive meanwhile."""
        if len(self._early) >= self._queue_frames * max(1, len(self._remote.routes) + len(self._dealers)):
            self._early.popleft()  # only a neighbour that is many rounds ahead sends so many
        if self._waker is not None:  # its messages are for the caller, and would end each wait at once
            self._poller.unregister(self._waker)
        try:
            if delivery := self._receive(UPDATE_WALL_S, until_event=True):
                self._early.append(delivery)
        finally:
            if self._waker is not None:
                self._poller.register(self._waker, zmq.POLLIN)

    def admit(self, public_keys: Mapping[int, str]) -> None:
        """Admit connections of these devices only, if this one has keys."""
        if self._keys:
            self._keys.admit({str(device): key for device, key in public_keys.items()})

    def _connect_to(self, neighbour: Neighbour, *, delay_s: float = 0.0) -> None:
        self.connect(
            neighbour.device, neighbour.address, neighbour.public_key, neighbour.relay_ticket, delay_s=delay_s
        )

    def connect(
        self,
        device: int,
        address: str,
        public_key: str | None = None,
        ticket: str = "",
        *,
        delay_s: float = 0.0,
    ) -> None:
        """Connect to one neighbour; returns at once, ZeroMQ connects in the background.

        ticket: for the relay. delay_s: how long to let a neighbour on another host dial first.
        """
        if self._keys and public_key:
            self._ways.incoming.expect(str(device), _host(address), public_key)
        if is_remote(address):
            self._remote.open(device, Endpoint(address, public_key, ticket), delay_s=delay_s)
            return
        dealer: Socket = self._context.socket(zmq.DEALER)
        dealer.set(zmq.SNDHWM, self._queue_frames)
        dealer.set(zmq.CONNECT_TIMEOUT, CONNECT_TIMEOUT_MS)
        if self._keys and public_key:  # without a name, which another peer could take first
            use_key(dealer, self._keys.own, public_key)
        else:
            dealer.set_string(zmq.ROUTING_ID, self._name)
        dealer.set(zmq.IPV6, needs_ipv6(address))
        self._dealers[device] = dealer  # first, so that it is closed also if the address is invalid
        dealer.connect(address)

    def allocate(self, num_bytes: int) -> SendBuffer:
        """Return a new payload buffer, in shared memory if it is large and that is possible."""
        return self._ways.lender.allocate(num_bytes)

    def send(self, device: int, header: bytes, outgoing: SendBuffer) -> bool:
        """Queue a frame for a neighbour without copying its payload; False if its queue is full or gone.

        The payload must not be written until `outgoing.free`: ZeroMQ reads it after this returns.
        """
        if self._on_demand and (neighbour := self._unconnected.pop(str(device), None)):
            self._connect_to(neighbour)
        if (dealer := self._dealers.get(device)) is not None:
            try:
                self._ways.transmit(device, dealer, header, outgoing, streams=True)
            except zmq.Again:
                return False
        elif device not in self._remote or not self._remote.send(device, header, outgoing):
            return False
        self.bytes_sent += len(header) + len(outgoing.payload)
        return True

    def receive(self, timeout_s: float) -> Delivery | None:
        """Return the next received frame; None after timeout_s, or when `wake_on`'s socket has a message."""
        return self._early.popleft() if self._early else self._receive(timeout_s)

    def _receive(self, timeout_s: float, *, until_event: bool = False) -> Delivery | None:
        """until_event: whether a change of a connection ends the wait, too."""
        incoming, remote, end_s = self._ways.incoming, self._remote, monotonic() + timeout_s
        if self._on_demand and timeout_s > 0:
            self._dial_awaited()
        for _ in range(MAX_WAITING_FRAMES):
            if incoming.waiting and (delivery := incoming.release()):
                return delivery
            if timeout_s > 0 and remote:
                remote.update_all(if_due=True)
                ready = self._poller.poll(ceil(min(timeout_s, UPDATE_WALL_S) * 1000))
            else:
                ready = (
                    self._poller.poll(ceil(timeout_s * 1000)) if timeout_s > 0 else self._frame_poller.poll(0)
                )
            for source, _ in ready:
                if source is self._router or source in remote.dialers:
                    if delivery := self._read(source):
                        return delivery
                    break
            else:
                sources = dict(ready)
                if self._waker in sources or not (
                    sources or (timeout_s > 0 and remote and monotonic() < end_s)
                ):
                    return None
                incoming.clear_signals()
                for device in [remote.monitors[one] for one in sources if one in remote.monitors]:
                    remote.update(device)
            if until_event:
                return None
            timeout_s = end_s - monotonic()
        return None

    def _dial_awaited(self) -> None:
        """Open the links to awaited neighbours on other hosts, which may be unable to dial this device."""
        for name in map(str, self._awaited()) if self._has_remote_neighbours else ():
            if neighbour := self._unconnected.pop(name, None):
                self._connect_to(neighbour)

    def _read(self, socket: Socket) -> Delivery | None:
        """Read a message from a socket, and return its frame unless that has to wait for a payload."""
        routing_id = socket.recv() if socket is self._router else b""
        try:
            parts = receive_parts(socket, MAX_PARTS + 1)
        except zmq.Again:  # a dialer has lost its connection since the poll, and the message with it
            return None
        if not routing_id:
            peer = str(self._remote.dialers[socket])
            with suppress(zmq.ZMQError):  # the server of a relayed handshake admits any neighbour's key
                peer = str(parts[-1].get("User-Id"))
        elif self._keys:  # only keys prove who a peer is: the routing id is what the peer calls itself
            peer = str(parts[-1].get("User-Id"))
        else:
            peer = routing_id.decode(errors="replace")
        if neighbour := self._unconnected.pop(peer, None):
            self._connect_to(neighbour)
        if len(parts) == 1 and self._is_signal(peer, parts[0], routing_id):
            return None
        return self._ways.unpack(peer, parts)

    def _is_signal(self, peer: str, message: zmq.Frame, routing_id: bytes) -> bool:
        """Handle a greeting or a heartbeat of a neighbour; False for any other message."""
        device = int(peer) if peer.isdecimal() and len(peer) < 10 else -1
        is_neighbour = device in self._remote or device in self._dealers
        return is_neighbour and self._remote.receive_signal(device, message, routing_id)

    def look(self, round_: int) -> Outlook:
        """Say what the links to other hosts show of the frames that are awaited in a round."""
        return self._remote.look(self._awaited, round_) if self._remote else Outlook.QUIET

    def send_heartbeat(self, round_: int) -> None:
        """Tell the devices on other hosts that this one makes progress towards the exchange of a round."""
        self._remote.send_heartbeat(round_)

    def lacks_route(self, device: int) -> bool:
        """Say whether the link to a neighbour on another host is down."""
        return device in self._remote and not self._remote.routes[device]

    def traffic(self) -> dict[int, LinkTraffic]:
        """Return the real traffic with each neighbour on another host since the last call."""
        return self._remote.traffic() if self._remote else {}

    def settle(self) -> None:
        """Wait for new links that hold frames back; ZeroMQ sends all other frames in the background."""
        if self._remote:
            while self._remote.awaits_first_route:
                self._advance_links()
            self._remote.end_exchange()

    def serve_links(self) -> None:
        """After the last round, send what waits for a route to another host; discard arriving frames."""
        if self._remote or self._has_remote_neighbours:
            for _ in range(MAX_WAITING_FRAMES):
                if self._receive(0.0) is None:
                    break
            self._remote.update_all()

    def break_off(self) -> None:
        """Do nothing: the coordinator informs the other devices."""

    def forget(self, device: int) -> None:
        """Close the connection to a neighbour that died, and discard the frames queued for it."""
        self._unconnected.pop(str(device), None)
        self._ways.forget(device)
        if self._keys:
            self._keys.admitted.pop(str(device), None)
        self._remote.forget(device)
        dealer = self._dealers.pop(device, None)
        if dealer is not None:
            dealer.close(linger=0)

    def readmit(self, neighbour: Neighbour) -> None:
        """Connect to the new process of a neighbour that died."""
        device, key = neighbour.device, neighbour.public_key
        self.forget(device)
        self._ways.readmit(device)
        self.admit({device: key} if key else {})
        self._connect_to(neighbour)

    def flush(self, linger_s: float) -> None:
        """Close all connections to neighbours; queued frames are sent unless they stall for linger_s."""
        if linger_s:
            self._remote.drain(linger_s, self._advance_links)
        self._linger_s = linger_s
        self._remote.close(linger_s)
        for dealer in self._dealers.values():
            dealer.close(linger=round(linger_s * 1000))
        self._dealers.clear()
        if self._ways.outgoing:
            self._ways.outgoing.close(linger_s)


def _bind(router: Socket, bind: str) -> int:
    """Bind a socket; return its port if that is a fixed one, else 0. Raises BadInput if it is in use."""
    port = bind.rpartition(":")[2]
    try:
        router.bind(bind)
    except zmq.ZMQError as error:
        if not port.isdecimal():
            raise
        raise SiteUnusable(
            f"--port {port}: cannot listen at {bind} ({error.strerror}); end the program that uses the port, "
            f"or choose another one"
        ) from error
    return int(port) if port.isdecimal() else 0


def _host(address: str) -> str:
    return urlsplit(address).hostname or ""
