"""The streams in which a device receives large payloads, and the frames that wait for them.

A frame's header comes through ZeroMQ, and may be earlier than its payload. Later frames of the same neighbour
then wait, too, so that all keep their order. A frame whose payload is lost or forged is dropped.
"""

import socket
import weakref
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field, replace
from threading import Lock, Semaphore

import numpy as np
from cryptography.exceptions import InvalidTag

from node.transport.streams.cipher import OFFER, PLACE, Decryptor, ticket_of
from node.transport.transport import Delivery
from protocol.arrays import Bytes
from protocol.host.network.connections import CONNECT_TIMEOUT_MS
from protocol.host.notes import warn
from protocol.host.system import leaves_enough_descriptors
from protocol.host.threads import start_thread

FRAME_BYTES = 1024
"""Memory of a waiting frame without header and payload, at most."""


@dataclass(frozen=True)
class Limits:
    """What one neighbour can make a device keep."""

    num_payloads: int
    payload_bytes: int


class IncomingStream:
    """A connection from one neighbour, and the thread that reads from it while the device computes."""

    def __init__(
        self, address: tuple[str, int], secret: bytes, limits: Limits, wake: Callable[[], None]
    ) -> None:
        """wake: is called after each payload, and at the end. Raises RuntimeError without a thread."""
        self.ticket = ticket_of(secret)
        self.is_connecting = True
        self.has_ended = False
        self.was_used = False
        """Whether any byte had arrived at the end."""
        self.fault = ""
        """Why it has ended, unless one of its ends has closed it."""
        self._wake = wake
        self._payloads: deque[Bytes] = deque()
        self._num_taken = 0
        self._room = Semaphore(limits.num_payloads)
        self._spare: deque[Bytes] = deque()
        """Memory of payloads that are no longer needed; new memory would cost a page fault for each page."""
        self._lock = Lock()
        """Keeps `close` from using a descriptor that the thread has just closed."""
        self._connection: socket.socket | None = None
        self._is_closed = False
        self._thread = start_thread("incoming stream", self._run, address, secret, limits.payload_bytes)

    @property
    def descriptor(self) -> int | None:
        """The descriptor of the connection; None if there is none."""
        connection = self._connection
        return connection.fileno() if connection else None

    def take(self, number: int) -> Bytes | None:
        """Return a payload if it has arrived. Earlier ones are dropped, since their frames were lost."""
        while self._payloads and self._num_taken <= number:
            payload = self._payloads.popleft()
            self._room.release()
            self._num_taken += 1
            if self._num_taken > number:
                return payload
        return None

    def close(self) -> None:
        """End the stream; payloads that have arrived can still be taken."""
        with self._lock:
            self._is_closed = True
            if connection := self._connection:
                with suppress(OSError):  # it is broken already
                    connection.shutdown(socket.SHUT_RDWR)  # ends a read that waits
        self._room.release()
        if connection:
            self._thread.join()
        self.has_ended = True

    def _run(self, address: tuple[str, int], secret: bytes, max_bytes: int) -> None:
        try:
            connection = socket.create_connection(address, CONNECT_TIMEOUT_MS / 1000)
        except OSError as error:
            self.fault = f"no connection to port {address[1]} of {address[0]} ({error.strerror or error})"
        else:
            with self._lock:
                self._connection = connection
            self.is_connecting = False
            if leaves_enough_descriptors(connection.fileno()):
                self._read(connection, Decryptor(connection, secret, max_bytes))
            with self._lock:
                self._connection = None
                connection.close()
        self.is_connecting, self.has_ended = False, True
        self._wake()

    def _read(self, connection: socket.socket, decryptor: Decryptor) -> None:
        try:
            connection.settimeout(None)  # the device has deadlines for frames, and ends the stream by `close`
            connection.sendall(self.ticket)
            while self._room.acquire() and not self._is_closed:
                self._payloads.append(decryptor.read(self._allocate))
                self._wake()
        except InvalidTag:
            self.fault = "a payload was modified in transit"
        except OSError:
            pass  # the sender offers another stream if it lives
        self.was_used = decryptor.has_begun

    def _allocate(self, num_bytes: int) -> Bytes:
        """Return memory that becomes spare again when no array refers to it any more."""
        memory = self._spare.pop() if self._spare else None
        if memory is None or len(memory) < num_bytes:
            memory = np.empty(num_bytes, dtype=np.uint8)
        lent = np.frombuffer(memory.data, dtype=np.uint8)  # its views refer to it, not to `memory`
        weakref.finalize(lent, self._spare.append, memory).atexit = False
        return lent


@dataclass
class _Waiting:
    """The frames of one neighbour that wait, each with the stream and number of a payload that it lacks."""

    frames: deque[tuple[Delivery, IncomingStream | None, int]] = field(default_factory=deque)
    num_bytes: int = 0


class IncomingStreams:
    """The streams of a device's neighbours, by their names."""

    def __init__(self, limits: Limits, watch: Callable[[int], None]) -> None:
        """watch: gets a descriptor that is readable whenever `release` may have a new frame."""
        self.waiting: dict[str, _Waiting] = {}
        """Has the neighbours of which frames wait."""
        self._limits = limits
        self._watch = watch
        self._senders: dict[str, tuple[str, bytes]] = {}
        self._streams: dict[str, IncomingStream] = {}
        self._signals: tuple[socket.socket, socket.socket] | None = None
        self._told: set[str] = set()

    def expect(self, peer: str, host: str, public_key: str) -> None:
        """Accept offers of the process with this key, which listens on this host."""
        self._senders[peer] = host, bytes.fromhex(public_key)

    def accept(self, peer: str, offer: bytes) -> None:
        """Connect to the stream that a neighbour offers, unless that is done; this never waits."""
        if len(offer) != OFFER.size or peer not in self._senders:
            return
        secret, public_key, port = OFFER.unpack(offer)
        host, expected_key = self._senders[peer]
        if public_key != expected_key:  # from a process that counts as dead
            return
        if old := self._streams.get(peer):
            is_same = old.ticket == ticket_of(secret)
            if old.is_connecting or (is_same and (old.was_used or not old.has_ended)):
                return
            old.close()  # its sender has given it up, or it has never worked
            if old.fault and peer not in self._told:
                self._told.add(peer)
                warn(f"stream of device {peer}: {old.fault}; CurveZMQ carries its payloads")
        with suppress(OSError, RuntimeError):  # no descriptor or thread is left: payloads stay in frames
            self._streams[peer] = IncomingStream((host, port), secret, self._limits, self._waker())

    def hold(self, frame: Delivery, place: bytes = b"") -> None:
        """Keep a frame until it is its turn; place: the note of a frame whose payload is in a stream."""
        stream, number = self._streams.get(frame.peer) if place else None, 0
        if place:
            if stream is None or len(place) != PLACE.size or not place.startswith(stream.ticket):
                return
            _, number = PLACE.unpack(place)
        waiting = self.waiting.setdefault(frame.peer, _Waiting())
        waiting.frames.append((frame, stream, number))
        waiting.num_bytes += _size_bytes(frame)
        is_full = waiting.num_bytes > self._limits.num_payloads * self._limits.payload_bytes
        if is_full and (blocking := waiting.frames[0][1]):
            blocking.close()

    def release(self) -> Delivery | None:
        """Return a frame that need not wait any longer."""
        for peer, waiting in list(self.waiting.items()):
            while waiting.frames:
                frame, stream, number = waiting.frames[0]
                has_ended = stream is None or stream.has_ended  # asked first: a payload may arrive meanwhile
                payload = frame.payload if stream is None else stream.take(number)
                if payload is None and not has_ended:
                    break
                waiting.frames.popleft()
                waiting.num_bytes -= _size_bytes(frame)
                if not waiting.frames:
                    del self.waiting[peer]
                if payload is not None:
                    return replace(frame, payload=payload)
        return None

    def clear_signals(self) -> None:
        """Read from the watched descriptor, before `release` is called."""
        if self._signals:
            with suppress(BlockingIOError):
                self._signals[0].recv(4096)

    def forget(self, peer: str) -> None:
        """Close the stream of a neighbour that died."""
        self._senders.pop(peer, None)
        self.reset(peer)

    def descriptor(self, peer: str) -> int | None:
        """Return the descriptor of a neighbour's stream; None if there is none."""
        return stream.descriptor if (stream := self._streams.get(peer)) else None

    def reset(self, peer: str) -> None:
        """Close the stream of a neighbour, which may offer another one."""
        if stream := self._streams.pop(peer, None):
            stream.close()

    def close(self) -> None:
        """Close all streams."""
        for peer in list(self._senders):
            self.forget(peer)
        for end in self._signals or ():
            end.close()

    def _waker(self) -> Callable[[], None]:
        if self._signals is None:
            self._signals = socket.socketpair()
            for end in self._signals:
                end.setblocking(False)
            self._watch(self._signals[0].fileno())
        writing = self._signals[1]

        def wake() -> None:
            with suppress(OSError):  # enough signals are unread, or the device has ended
                writing.send(b"!")

        return wake


def _size_bytes(frame: Delivery) -> int:
    return FRAME_BYTES + len(frame.header) + len(frame.payload)
