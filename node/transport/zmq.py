"""Frames over ZeroMQ: one ROUTER to receive, one DEALER per neighbour to send, without copying payloads.

`tcp://` connects processes and hosts, `inproc://` the threads of one process. Sockets, limits and guarantees
are the same for both, so the memory transport is this one with another address.

No frame is lost without being counted. A DEALER queues messages for its peer up to its high-water mark and
then refuses more: `send` returns False, and the caller counts that. The ROUTER reads up to its own mark per
peer and leaves the rest to TCP's flow control. Both marks are numbers of messages, derived from a limit in
bytes.

Between processes of one host and user, large payloads stay in shared memory (shared_memory.py). With keys,
frames are encrypted, and come from neighbours only; other large payloads then go through streams/, since
CurveZMQ's cipher is slow.
"""

import sys
from collections import Counter
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, nullcontext
from math import ceil
from time import monotonic
from typing import TypeAlias
from urllib.parse import urlsplit

import numpy as np
import zmq

from node.host.addresses import needs_ipv6
from node.transport.payloads import SendBuffer, in_host_memory
from node.transport.round_trips import RoundTrips
from node.transport.shared_folder import SharedFolder
from node.transport.shared_memory import MIN_BYTES, Loan, OpenedBuffers, SharedBuffer
from node.transport.streams.incoming import IncomingStreams, Limits
from node.transport.streams.outgoing import OutgoingStreams
from node.transport.transport import Delivery
from protocol.arrays import Bytes
from protocol.experiment.experiment import MAX_DEVICES
from protocol.host.addresses import is_local, tcp_url
from protocol.host.connections import CONNECT_TIMEOUT_MS, Keys, protected, receive_parts, use_key
from protocol.wire.frame import HEADER_BYTES
from protocol.wire.messages import Neighbour, Start, Way

Context: TypeAlias = "zmq.Context[zmq.Socket[bytes]]"
Socket: TypeAlias = "zmq.Socket[bytes]"

MIN_QUEUED_FRAMES = 4
"""Frames of two rounds in flight: parameters and an acknowledgement in each."""
MAX_PARTS = 4
"""Parts of a frame: header, reference to shared memory, note on a stream, payload."""
MAX_WAITING_FRAMES = 256
"""Frames without their payloads that are read in one call of `receive`."""
OVERSIZE_FACTOR = 4
"""Frames up to this many times the right size are received and counted; larger ones close the connection."""
CURVE_BYTES = 1024
"""Room for what CurveZMQ adds to a message, and for its handshake with messages of up to about 500 bytes."""
_ALIGNMENT_BYTES = 8
_FEW_BYTES = 8192
"""Copying fewer bytes is faster than asking for their address."""
# Plain numbers: arithmetic on pyzmq's enums takes longer than sending a small part.
_LAST = int(zmq.NOBLOCK)
_MORE = int(zmq.NOBLOCK | zmq.SNDMORE)


class ZmqTransport:
    """One device's sockets for frames."""

    def __init__(
        self,
        context: Context,
        router: Socket,
        name: str,
        limits: Limits,
        *,
        shares_memory: bool,
        folder: SharedFolder | None,
        keys: Keys | None,
    ) -> None:
        self.address = router.get_string(zmq.LAST_ENDPOINT)
        self.public_key = keys.own.public if keys else None
        self.bytes_sent = 0
        self.large_payload_bytes: Counter[Way] = Counter()
        """Bytes of the large payloads that were sent so far, by the way that they took."""
        self._context = context
        self._router = router
        self._name = name
        self._queue_frames = limits.num_payloads
        self._dealers: dict[int, Socket] = {}
        self._poller = zmq.Poller()
        self._poller.register(router, zmq.POLLIN)
        self._router_poller = zmq.Poller()
        """For a look without waiting, since each socket of a poller costs a system call."""
        self._router_poller.register(router, zmq.POLLIN)
        self._shares_memory = shares_memory
        self._folder = folder
        self._opened = OpenedBuffers(folder)
        self._receivers: dict[int, int] = {}
        """Number of each neighbour's process in the tables of shared buffers, if it is not the device's."""
        self._loans: dict[int, list[Loan]] = {}
        self._num_returned = 0
        self._unconnected: dict[str, Neighbour] = {}
        """Neighbours to connect to when their first frame arrives, by name."""
        self._on_demand = False
        """Whether the first frame for one of these connects to it, too."""
        self._dead: set[int] = set()
        """Numbers of processes that died."""
        self._keys = keys
        self._round_trips = RoundTrips()
        self._incoming = IncomingStreams(limits, self._watch)
        self._outgoing = (
            OutgoingStreams(_host(self.address), keys.own.public, limits.num_payloads) if keys else None
        )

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
        folder: SharedFolder | None = None,
        keys: Keys | None = None,
    ) -> "Iterator[ZmqTransport]":
        """Bind to an address (`tcp://HOST:*` lets the system choose the port); closes all sockets at the end.

        host: name or address at which neighbours reach this host, if it is not the address bound to. name:
        the sender that neighbours see. model_bytes: size of all parameters, which a device that returns
        receives in one frame. queue_bytes: limit for the queue of each neighbour. num_pieces: extra
        frames per round, if a round needs more than one; queues also hold those of two rounds, with their
        acknowledgements. shares_memory: whether large payloads may stay in shared memory. folder: where they
        lie then; None: in anonymous files. keys: None: frames are neither encrypted nor authenticated.
        """
        router: Socket = context.socket(zmq.ROUTER)
        queue_frames = max(MIN_QUEUED_FRAMES, queue_bytes // frame_bytes) + 4 * num_pieces
        router.set(zmq.RCVHWM, queue_frames)
        largest = max(OVERSIZE_FACTOR * (frame_bytes + HEADER_BYTES), model_bytes)
        max_part_bytes = largest + CURVE_BYTES
        router.set(zmq.MAXMSGSIZE, max_part_bytes)
        try:
            router.set(zmq.IPV6, needs_ipv6(bind))
            is_reachable = bind.startswith("tcp:")  # by strangers
            with protected(router, queue_frames * max_part_bytes, keys) if is_reachable else nullcontext():
                router.bind(bind)
                limits = Limits(queue_frames, max_part_bytes)
                transport = cls(
                    context, router, name, limits, shares_memory=shares_memory, folder=folder, keys=keys
                )
                if host:
                    transport.address = tcp_url(host, transport.address.rpartition(":")[2])
                if folder:
                    folder.remove_abandoned()
                try:
                    yield transport
                finally:
                    transport.flush(0.0)
                    transport._incoming.close()
                    if folder:
                        folder.leave()
        finally:
            router.close(linger=0)

    def wake_on(self, socket: Socket) -> None:
        """Let a message on another socket, such as the coordinator's, end a wait for frames."""
        self._poller.register(socket, zmq.POLLIN)

    def _watch(self, descriptor: int) -> None:
        self._poller.register(descriptor, zmq.POLLIN)

    def meet(self, start: Start, awaited: object) -> None:
        """Connect to all neighbours, or only when needed if links change; `awaited` is not needed here."""
        self.admit({n.device: n.public_key for n in start.neighbours if n.public_key})
        joins = start.resume is not None and start.resume.joins
        # A device that joins is admitted once it has been told of; a refusal would cost seconds.
        awaits_admission = bool(self._keys and joins)
        self._on_demand = start.links_change and not awaits_admission
        for neighbour in start.neighbours:
            if not neighbour.address:  # it died before the coordinator came
                continue
            if awaits_admission or start.links_change:
                self._unconnected[str(neighbour.device)] = neighbour
            else:
                self.connect(neighbour.device, neighbour.address, neighbour.public_key)

    def admit(self, public_keys: Mapping[int, str]) -> None:
        """Admit connections of these devices only, if this one has keys."""
        if self._keys:
            self._keys.admitted.update({str(device): key for device, key in public_keys.items()})
            self._keys.are_listed.set()

    def connect(self, device: int, address: str, public_key: str | None = None) -> None:
        """Connect to one neighbour; returns at once, ZeroMQ connects in the background."""
        dealer: Socket = self._context.socket(zmq.DEALER)
        dealer.set(zmq.SNDHWM, self._queue_frames)
        dealer.set(zmq.CONNECT_TIMEOUT, CONNECT_TIMEOUT_MS)
        if self._keys and public_key:  # without a name, which another peer could take first
            use_key(dealer, self._keys.own, public_key)
            self._incoming.expect(str(device), _host(address), public_key)
        else:
            dealer.set_string(zmq.ROUTING_ID, self._name)
        dealer.set(zmq.IPV6, needs_ipv6(address))
        self._dealers[device] = dealer  # first, so that it is closed also if the address is invalid
        if address.startswith("tcp:") and not is_local(_host(address)):
            self._round_trips.watch(device, dealer)
        dealer.connect(address)

    def allocate(self, num_bytes: int) -> SendBuffer:
        """Return a new payload buffer, in shared memory if it is large and that is possible."""
        if self._shares_memory and num_bytes >= MIN_BYTES:
            try:
                shared = SharedBuffer(num_bytes, self._dead, self._folder)
                return SendBuffer(shared.payload, shared)
            except OSError as error:
                self._shares_memory = False
                sys.stderr.write(
                    f"node: no shared memory ({error.strerror}): payloads go through the sockets\n"
                )
        return in_host_memory(num_bytes)

    def send(self, device: int, header: bytes, outgoing: SendBuffer) -> bool:
        """Queue a frame for a neighbour without copying its payload; False if its queue is full or gone.

        The payload must not be written until `outgoing.free`: ZeroMQ reads it after this returns.
        """
        dealer = self._dealers.get(device)
        if dealer is None:
            neighbour = self._unconnected.pop(str(device), None) if self._on_demand else None
            if neighbour is None:
                return False
            self.connect(device, neighbour.address, neighbour.public_key)
            dealer = self._dealers[device]
        try:
            if len(outgoing.payload) < MIN_BYTES:
                dealer.send(header, _MORE)
                dealer.send(outgoing.payload.data, _LAST)  # a copy costs less than a tracker
            else:
                way = self._send_large(device, dealer, header, outgoing)
                self.large_payload_bytes[way] += len(outgoing.payload)
        except zmq.Again:
            return False
        self.bytes_sent += len(header) + len(outgoing.payload)
        return True

    def _send_large(self, device: int, dealer: Socket, header: bytes, outgoing: SendBuffer) -> Way:
        """Queue a frame, with its payload on the fastest way there is; raises zmq.Again."""
        shared, receiver = outgoing.shared, self._receivers.get(device, device)
        reference = shared.reference(receiver) if shared else b""
        if shared and shared.is_open(receiver) and self._may_borrow(device):
            _send_parts(dealer, header, reference)
            outgoing.sent(loan := shared.lend(receiver))
            self._loans[device].append(loan)
            return "shared_memory"
        if self._outgoing and (stream := self._outgoing.to(device)):
            if stream.is_full:
                raise zmq.Again
            _send_parts(dealer, header, reference, stream.next_place)
            stream.queue(outgoing)
            return "tcp_aes_gcm"
        offer = self._outgoing.offer(device) if self._outgoing else b""
        dealer.send(header, _MORE)
        if reference or offer:
            dealer.send(reference, _MORE)
        if offer:
            dealer.send(offer, _MORE)
        outgoing.sent(dealer.send(outgoing.payload.data, _LAST, copy=False, track=True))
        return "tcp_curve" if self._keys else "tcp_clear"

    def _may_borrow(self, device: int) -> bool:
        """Say whether a neighbour has fewer payloads in place than a queue holds.

        The kernel takes thousands of headers for a neighbour that hangs, and each would keep a buffer.
        """
        self._loans[device] = loans = [loan for loan in self._loans.get(device, ()) if not loan.done]
        return len(loans) < self._queue_frames

    def receive(self, timeout_s: float) -> Delivery | None:
        """Return the next received frame; None after timeout_s, or when `wake_on`'s socket has a message."""
        incoming, end_s = self._incoming, monotonic() + timeout_s
        for _ in range(MAX_WAITING_FRAMES):
            if incoming.waiting and (delivery := incoming.release()):
                return delivery
            ready = (
                self._poller.poll(ceil(timeout_s * 1000)) if timeout_s > 0 else self._router_poller.poll(0)
            )
            if ready and ready[0][0] is self._router:  # it was registered first
                if delivery := self._read():
                    return delivery
            elif ready and all(isinstance(source, int) for source, _ in ready):
                incoming.clear_signals()
            else:
                return None
            timeout_s = end_s - monotonic()
        return None

    def _read(self) -> Delivery | None:
        """Read a message from the socket, and return its frame unless that has to wait for a payload."""
        name = self._router.recv()
        parts = receive_parts(self._router, MAX_PARTS + 1)
        # Only keys prove who a peer is: the name before a message is what the peer calls itself.
        peer = str(parts[-1].get("User-Id")) if self._keys else name.decode(errors="replace")
        if neighbour := self._unconnected.pop(peer, None):
            self.connect(neighbour.device, neighbour.address, neighbour.public_key)
        header, payload, place = parts[0].bytes, _aligned(parts[-1]), b""
        if len(parts) == 3:
            payload = self._opened.resolve(peer, parts[1].bytes, payload)
        elif len(parts) == MAX_PARTS and self._keys:
            self._opened.open(peer, parts[1].bytes)
            if not len(payload):
                place = parts[2].bytes
            elif not self._opened.shares_with(peer):
                self._incoming.accept(peer, parts[2].bytes)
        elif len(parts) != 2:
            header, payload = b"", payload[:0]  # no header, so refused later
        delivery = Delivery(peer, header, payload)
        if place or peer in self._incoming.waiting:
            self._incoming.hold(delivery, place)
            return None
        return delivery

    def round_trips_wall_s(self) -> dict[int, float]:
        """Return the host seconds of a round trip to each neighbour on another host."""
        return self._round_trips.wall_s()

    def settle(self) -> None:
        """Do nothing: ZeroMQ sends queued frames in the background."""

    def break_off(self) -> None:
        """Do nothing: the coordinator informs the other devices."""

    def forget(self, device: int) -> None:
        """Close the connection to a neighbour that died, and discard the frames queued for it."""
        self._dead.add(self._receivers.get(device, device))
        self._unconnected.pop(str(device), None)
        self._incoming.forget(str(device))
        if self._folder:
            self._folder.remove_abandoned()
        if self._outgoing:
            self._outgoing.forget(device)
        if self._keys:
            self._keys.admitted.pop(str(device), None)
        dealer = self._dealers.pop(device, None)
        if dealer is not None:
            self._round_trips.forget(device)
            dealer.close(linger=0)

    def readmit(self, neighbour: Neighbour) -> None:
        """Connect to the new process of a neighbour that died."""
        device, key = neighbour.device, neighbour.public_key
        self.forget(device)
        self._opened.forget(str(device))  # not earlier: its last frames may have come after the news
        self._receivers[device] = MAX_DEVICES + self._num_returned
        self._num_returned += 1
        self.admit({device: key} if key else {})
        self.connect(device, neighbour.address, key)

    def flush(self, linger_s: float) -> None:
        """Close all connections to neighbours; queued frames are still sent for up to linger_s."""
        for device, dealer in self._dealers.items():
            self._round_trips.forget(device)
            dealer.close(linger=round(linger_s * 1000))
        self._dealers.clear()
        if self._outgoing:
            self._outgoing.close(linger_s)


def _host(address: str) -> str:
    return urlsplit(address).hostname or ""


def _send_parts(dealer: Socket, *parts: bytes) -> None:
    """Queue a frame whose payload takes another way."""
    for part in parts:
        dealer.send(part, _MORE)
    dealer.send(b"", _LAST)


def _aligned(part: zmq.Frame) -> Bytes:
    """Return the bytes of a part; a copy if they are unaligned, as they may be in ZeroMQ's read buffer."""
    payload = np.frombuffer(part.buffer, dtype=np.uint8)
    if len(payload) < _FEW_BYTES or payload.ctypes.data % _ALIGNMENT_BYTES:
        return payload.copy()
    return payload
