"""Protection of the ZeroMQ sockets that strangers can reach: keys, and limits for connections.

With keys, CurveZMQ encrypts connections, and admits only peers with a listed key.

ZeroMQ limits the size of a message's parts, but not their number: a message without end would fill the
memory. Connections that have sent too much since a whole message was last read from them are closed, if
the system counts their bytes.
"""
# See docs/decisions/transport.md#keys

import socket
import struct
import sys
from collections import Counter, deque
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from fcntl import ioctl
from hashlib import blake2b
from selectors import EVENT_READ, DefaultSelector
from termios import FIONREAD
from threading import Condition, Event, Lock
from time import monotonic, thread_time
from typing import TypeAlias
from uuid import uuid4

import zmq
from zmq.utils import z85
from zmq.utils.monitor import recv_monitor_message

from protocol.host.network.keys import KeyPair
from protocol.host.system import received_bytes
from protocol.host.threads import start_thread

Socket: TypeAlias = "zmq.Socket[bytes]"

HANDSHAKE_WALL_S = 2.0
"""A longer handshake ends the connection, so that idle connections do not add up."""
REMOTE_HANDSHAKE_WALL_S = 6.0
"""The same at an address that other hosts reach: a handshake takes four round trips or more."""
EXPECTED_WALL_S = 0.5
"""How long the handshake of an expected peer waits for its admission; other handshakes wait meanwhile."""
CONNECT_TIMEOUT_MS = 3000
"""After this, a client looks up the host's address again. Linux would try the old one for two minutes."""
PEER_HANDSHAKE_WALL_S = 0.005
"""Additional time for each peer, since all may connect at once, and a handshake takes a millisecond."""
CHECK_WALL_S = 0.1
"""Time between two looks at the connections, at least."""
KEYED_CHECK_WALL_S = 0.5
"""The same with keys: only admitted peers can send, at the speed of decryption. The looks of hundreds of
devices on one host add up."""
MAX_CHECK_SHARE = 0.01
"""Share of the processor time that these looks take: thousands of connections take long."""
KEYED_CHECK_SHARE = 0.001
"""The same with keys: a device that moves has a connection from each neighbour that it has ever met."""
MAX_CHECK_WALL_S = 2.0
"""Time between two looks, at most."""
_ZAP = "inproc://zeromq.zap.01"
"""Where ZeroMQ asks whether to admit a key, by ZAP 1.0 (rfc.zeromq.org/spec/27)."""
MAX_ADDRESSES = 100
"""Number of addresses with unknown keys that are named in the output."""
_num_messages: Counter[int] = Counter()
"""Whole messages that this process has read, by the file descriptor of their connection."""


def new_key_pair() -> KeyPair:
    """Return a new random key pair."""
    public, secret = (z85.decode(key).hex() for key in zmq.curve_keypair())
    return KeyPair(public=public, secret=secret)


def derive_key_pairs(secret: bytes) -> tuple[KeyPair, KeyPair]:
    """Derive the coordinator's key pair, and the one that all its devices share, from a common secret."""
    pairs = []
    for owner in (b"coordinator", b"devices"):
        key = blake2b(secret, digest_size=32, person=owner).digest()
        pairs.append(KeyPair(public=z85.decode(zmq.curve_public(z85.encode(key))).hex(), secret=key.hex()))
    return pairs[0], pairs[1]


@dataclass(frozen=True)
class Keys:
    """The key pair of a listening socket, and the peers that it admits."""

    own: KeyPair = field(default_factory=new_key_pair)
    admitted: dict[str, str] = field(default_factory=dict)
    """Public key of each peer, by the name that ZeroMQ attaches to its messages as `User-Id`."""
    are_listed: Event = field(default_factory=Event)
    """Set once all peers are listed; new connections wait for that."""
    refuses_for_good: bool = False
    """Whether a peer with an unknown key is told so, after which ZeroMQ does not dial again."""
    expected: dict[int, str | None] = field(default_factory=dict)
    """Keys of devices that may dial just before they are admitted; a refusal would cost them seconds."""
    _changed: Condition = field(default_factory=Condition)
    _is_busy: Event = field(default_factory=Event)
    """Set from a wait in vain until the next admission, so that the waits of many peers do not add up."""

    def admit(self, peers: Mapping[str, str]) -> None:
        """Add peers, and let waiting connections go on."""
        with self._changed:
            self.admitted.update(peers)
            self._is_busy.clear()
            self._changed.notify_all()
        self.are_listed.set()

    def wait_for(self, key: str) -> bool:
        """Wait a moment if a key may be about to be admitted; return False if it still may be afterwards."""
        if not self.are_listed.wait(HANDSHAKE_WALL_S):
            return False
        if key not in self.expected.copy().values():
            return True
        with self._changed:
            wall_s = 0.0 if self._is_busy.is_set() else EXPECTED_WALL_S
            is_admitted = self._changed.wait_for(lambda: key in self.admitted.copy().values(), wall_s)
            if not is_admitted:
                self._is_busy.set()
            return is_admitted


def use_key(client: Socket, own: KeyPair, server: str) -> None:
    """Let a socket that is about to connect prove its own key, and accept only a server with this key."""
    client.set(zmq.CURVE_SERVERKEY, bytes.fromhex(server))
    client.set(zmq.CURVE_PUBLICKEY, bytes.fromhex(own.public))
    client.set(zmq.CURVE_SECRETKEY, bytes.fromhex(own.secret))


def require_keys(server: Socket, own: KeyPair) -> None:
    """Let a socket prove its own key, and accept only the peers that the context's guard admits."""
    server.set(zmq.CURVE_SERVER, 1)
    server.set(zmq.CURVE_SECRETKEY, bytes.fromhex(own.secret))
    server.set_string(zmq.ZAP_DOMAIN, own.public)  # tells the guards of one context apart
    server.set(zmq.ZAP_ENFORCE_DOMAIN, 1)  # no peer is admitted without an answer


@contextmanager
def protected(
    server: Socket,
    max_unread_bytes: int,
    keys: Keys | None = None,
    *,
    num_peers: int = 1,
    is_remote: bool = False,
) -> Iterator[None]:
    """Protect a socket that is about to be bound, until the context ends.

    max_unread_bytes: limit for what a connection sends before another whole message is read from it. keys:
    None: connections are neither encrypted nor authenticated.
    is_remote: whether other hosts reach the address.
    """
    handshake_wall_s = REMOTE_HANDSHAKE_WALL_S if is_remote else HANDSHAKE_WALL_S
    server.set(zmq.HANDSHAKE_IVL, round(1000 * (handshake_wall_s + PEER_HANDSHAKE_WALL_S * num_peers)))
    guard = _Guard(server, max_unread_bytes, keys)
    with _guarding:
        if (thread := _guard_threads.get(server.context)) is None:
            thread = _guard_threads[server.context] = _GuardThread(server.context)
        thread.add(guard)
    try:
        yield
    finally:
        server.disable_monitor()
        guard.has_ended.wait()
        with _guarding:
            thread.num_guards -= 1
            if not thread.num_guards:
                _guard_threads.pop(server.context).close()
        if guard.refused:
            reasons = ", ".join(f"{number} {reason}" for reason, number in guard.refused.items())
            sys.stderr.write(f"hearsay: refused connections: {reasons}\n")


@contextmanager
def monitored(watched: Socket, events: int) -> Iterator[Socket]:
    """Yield a socket that receives events of another one, which must stay open until the context ends.

    An event that ZeroMQ cannot deliver stops all sockets of its context. So the queue has no limit, unlike
    that of `get_monitor_socket`, and monitoring stops before the reader closes. Not for events that strangers
    can cause without end: they would fill the memory.
    """
    address = f"inproc://monitor-{uuid4()}"
    with watched.context.socket(zmq.PAIR) as reader:
        reader.set(zmq.RCVHWM, 0)
        watched.monitor(address, events)
        try:
            reader.connect(address)
            yield reader
        finally:
            watched.disable_monitor()


@contextmanager
def borrowed(descriptor: int) -> Iterator[socket.socket]:
    """Yield the connection with a file descriptor that belongs to ZeroMQ, to ask the kernel about it."""
    stream = socket.socket(socket.AF_INET, socket.SOCK_STREAM, 0, descriptor)
    try:
        yield stream
    finally:
        stream.detach()


def receive_parts(router: Socket, max_parts: int) -> list[zmq.Frame]:
    """Return the parts of a message whose sender was just read, without copies; further ones are dropped."""
    parts = [router.recv(copy=False)]
    while parts[-1].more and len(parts) < max_parts:
        parts.append(router.recv(copy=False))
    has_more = parts[-1].more
    while has_more:
        has_more = router.recv(copy=False).more
    with suppress(zmq.ZMQError):  # from a thread of this process, without a connection
        _num_messages[int(parts[-1].get(zmq.SRCFD))] += 1
    return parts


@dataclass
class _Connection:
    """What a connection had sent when a whole message was last read from it."""

    port: int
    """That of the listening socket; another one shows that the file descriptor was used again."""
    num_messages: int = -1
    num_bytes: int = 0


class _Guard:
    """Decides on the keys of the connections to one socket, and looks at what they have sent."""

    def __init__(self, server: Socket, max_unread_bytes: int, keys: Keys | None) -> None:
        self.keys = keys
        self.monitor: Socket = server.get_monitor_socket(
            zmq.Event.ACCEPTED | zmq.Event.HANDSHAKE_FAILED_PROTOCOL | zmq.Event.MONITOR_STOPPED
        )
        self.has_ended = Event()
        self.refused: Counter[str] = Counter()
        self._max_unread_bytes = max_unread_bytes
        self._connections: dict[int, _Connection] = {}
        """By file descriptor."""
        if keys is not None:
            require_keys(server, keys.own)

    def read_events(self) -> bool:
        """Note new connections; return whether the socket is still monitored."""
        while self.monitor.poll(0):
            event = recv_monitor_message(self.monitor)
            if event["event"] == zmq.Event.MONITOR_STOPPED:
                return False
            if event["event"] == zmq.Event.ACCEPTED:
                port = int(event["endpoint"].rpartition(b":")[2])
                self._connections[event["value"]] = _Connection(port)
            else:
                self.refused["with an invalid handshake"] += 1
        return True

    def judge(self, key: bytes, address: bytes) -> tuple[bytes, str]:
        """Return the ZAP status for a peer that wants to connect, and its name."""
        assert self.keys is not None
        is_complete = self.keys.wait_for(key.hex())
        names = {key: name for name, key in self.keys.admitted.copy().items()}
        name = names.get(key.hex(), "")
        if is_complete and not name:
            where = f" from {address.decode()}" if len(self.refused) < MAX_ADDRESSES else ""
            self.refused[f"with an unknown key{where}"] += 1
        return b"200" if name else b"400" if self.keys.refuses_for_good else b"300", name

    def check_all(self) -> None:
        """End the connections with too many unread bytes."""
        for descriptor, connection in list(self._connections.items()):
            if not self._check(descriptor, connection):
                del self._connections[descriptor]

    def _check(self, descriptor: int, connection: _Connection) -> bool:
        """End a connection with too many unread bytes; return whether to look at it again."""
        try:
            with borrowed(descriptor) as stream:
                if stream.getsockname()[1:2] != (connection.port,):  # a Unix socket has no port
                    return False
                [waiting] = struct.unpack("i", ioctl(stream, FIONREAD, bytes(4)))
                if (received := received_bytes(stream)) is None:
                    return False
                taken, num_messages = received - waiting, _num_messages[descriptor]
                if connection.num_messages != num_messages:
                    connection.num_messages, connection.num_bytes = num_messages, taken
                if taken - connection.num_bytes > self._max_unread_bytes:
                    stream.shutdown(socket.SHUT_RDWR)
        except OSError:  # ZeroMQ has closed it
            return False
        return True


class _GuardThread:
    """Runs the guards of one ZeroMQ context, since neither connections nor strangers wait for training."""

    def __init__(self, context: "zmq.Context[Socket]") -> None:
        self.num_guards = 0
        self._guards: list[_Guard] = []
        self._by_domain: dict[str, _Guard] = {}
        self._new: deque[_Guard | None] = deque()
        self._bell, self._ringer = socket.socketpair()
        self._questions: Socket = context.socket(zmq.REP)
        self._questions.bind(_ZAP)
        self._thread = start_thread("connections", self.run)

    def add(self, guard: _Guard) -> None:
        """Run a guard until its socket is no longer monitored."""
        self.num_guards += 1
        if guard.keys:
            self._by_domain[guard.keys.own.public] = guard
        self._new.append(guard)
        self._ringer.send(b"!")

    def close(self) -> None:
        """End the thread, once all guards have ended."""
        self._new.append(None)
        self._ringer.send(b"!")
        self._thread.join()
        self._bell.close()
        self._ringer.close()

    def run(self) -> None:
        """Serve the guards until `close`."""
        # Unlike zmq.Poller, a selector takes no longer with the hundreds of sockets of a worker.
        with DefaultSelector() as selector, self._questions:
            selector.register(self._bell, EVENT_READ)
            selector.register(self._questions, EVENT_READ)
            next_check_s = 0.0
            while True:
                self._answer_all()
                ready = [key for key, _ in selector.select(next_check_s - monotonic())]
                guards = [key.data for key in ready if key.data]
                if any(key.fileobj is self._bell for key in ready):
                    for _ in self._bell.recv(4096):
                        if (guard := self._new.popleft()) is None:
                            self._questions.unbind(_ZAP)  # closing it would free the address only later
                            return
                        selector.register(guard.monitor, EVENT_READ, guard)
                        self._guards.append(guard)
                        guards.append(guard)
                        next_check_s = min(next_check_s, monotonic() + CHECK_WALL_S)
                for guard in [guard for guard in guards if not guard.read_events()]:
                    selector.unregister(guard.monitor)
                    self._end(guard)
                if monotonic() >= next_check_s:
                    next_check_s = self._check_all()

    def _end(self, guard: _Guard) -> None:
        guard.monitor.close()
        self._guards.remove(guard)
        if guard.keys and self._by_domain.get(guard.keys.own.public) is guard:
            del self._by_domain[guard.keys.own.public]
        guard.has_ended.set()

    def _check_all(self) -> float:
        """Look at all connections; return when to do so again."""
        have_keys, begun_s = all(guard.keys for guard in self._guards), thread_time()
        for guard in self._guards:
            guard.check_all()
        pause_s = (thread_time() - begun_s) / (KEYED_CHECK_SHARE if have_keys else MAX_CHECK_SHARE)
        least_s = KEYED_CHECK_WALL_S if have_keys else CHECK_WALL_S
        return monotonic() + min(max(least_s, pause_s), MAX_CHECK_WALL_S)

    def _answer_all(self) -> None:
        """Answer whether the peers that wait may connect."""
        while self._questions.poll(0):
            version, number, domain, address, *_, key = self._questions.recv_multipart()
            guard = self._by_domain.get(domain.decode())
            status, name = guard.judge(key, address) if guard else (b"300", "")
            self._questions.send_multipart([version, number, status, b"", name.encode(), b""])


_guard_threads: dict["zmq.Context[Socket]", _GuardThread] = {}
_guarding = Lock()
