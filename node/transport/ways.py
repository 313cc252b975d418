"""The ways of a payload beside its header: in the same message, in shared memory, or in a stream.

Between processes of one host and user, large payloads stay in shared memory (shared_memory.py). With keys,
other large payloads go through streams/, since CurveZMQ's cipher is slow.
"""

import struct
from collections import Counter
from collections.abc import Callable, Sequence
from functools import partial
from typing import TypeAlias

import numpy as np
import zmq

from node.transport.lender import Lender
from node.transport.payloads import SendBuffer
from node.transport.shared_folder import BufferFolder
from node.transport.shared_memory import MIN_BYTES, OpenedBuffers
from node.transport.streams.incoming import IncomingStreams
from node.transport.streams.outgoing import OutgoingStreams
from node.transport.transport import Delivery
from protocol.arrays import Bytes
from protocol.wire.messages.from_device import Way

Socket: TypeAlias = "zmq.Socket[bytes]"

MAX_PARTS = 4
"""Parts of a frame: header, reference to shared memory, note on a stream, payload."""
_JOINED = struct.Struct(f"<4sB{MAX_PARTS - 1}B")
"""Start of a message with all parts of a frame: a mark, and the number and sizes of those before the payload.

They follow, padded to a multiple of 8 bytes, and then the payload.
"""
_JOINED_MARK = b"JOIN"
_EMPTY = np.empty(0, dtype=np.uint8)
_ALIGNMENT_BYTES = 8
_FEW_BYTES = 8192
"""Copying fewer bytes is faster than asking for their address."""
# Plain numbers: arithmetic on pyzmq's enums takes longer than sending a small part.
_LAST = int(zmq.NOBLOCK)
_MORE = int(zmq.NOBLOCK | zmq.SNDMORE)


class PayloadWays:
    """Turns the frames of one device into the parts of ZeroMQ messages, and back."""

    def __init__(
        self,
        incoming: IncomingStreams,
        outgoing: OutgoingStreams | None,
        queue_frames: int,
        *,
        shares_memory: bool,
        folder: BufferFolder | None,
    ) -> None:
        """outgoing: None if the device has no keys, and thus no streams."""
        self.incoming, self.outgoing = incoming, outgoing
        self.opened = OpenedBuffers(folder)
        self.large_payload_bytes: Counter[Way] = Counter()
        """Bytes of the large payloads that were sent so far, by the way that they took."""
        self.lender = Lender(queue_frames, shares_memory=shares_memory, folder=folder)
        self._folder = folder

    def transmit(
        self,
        device: int,
        socket: Socket,
        header: bytes,
        outgoing: SendBuffer,
        *,
        streams: bool,
        joined: bool = False,
    ) -> None:
        """Queue a frame on a socket; raises zmq.Again.

        streams: whether its payload may take a stream. joined: whether to send it as a single part.
        """
        send = partial(_send_joined if joined else _send_parts, socket)
        if len(outgoing.payload) < MIN_BYTES:
            send((header,), outgoing)
            return
        reference, may_lend = self.lender.refer(device, outgoing)
        if may_lend:
            _send_joined(socket, (header, reference), None)  # each part costs a call and its encryption
            self.lender.lend(device, outgoing)
            way: Way = "shared_memory"
        else:
            own_streams = self.outgoing if streams else None
            way = self._send_large(device, send, header, reference, outgoing, own_streams)
        self.large_payload_bytes[way] += len(outgoing.payload)

    def has_lost_stream(self, device: int) -> bool:
        """Say whether a stream to a neighbour has ended since the last call, which may have lost payloads."""
        return self.outgoing is not None and self.outgoing.has_lost(device)

    def reset_streams(self, device: int) -> None:
        """Close the streams to and from a neighbour; the next large frame offers a new one."""
        self.incoming.reset(str(device))
        if self.outgoing:
            self.outgoing.forget(device)

    def stream_descriptors(self, device: int) -> list[int]:
        """Return the descriptors of the streams to and from a neighbour."""
        both = self.incoming.descriptor(str(device)), self.outgoing and self.outgoing.descriptor(device)
        return [descriptor for descriptor in both if isinstance(descriptor, int)]

    def _send_large(
        self,
        device: int,
        send: Callable[[Sequence[bytes], SendBuffer | None], None],
        header: bytes,
        reference: bytes,
        outgoing: SendBuffer,
        streams: OutgoingStreams | None,
    ) -> Way:
        """Queue a frame whose payload cannot be lent, on the fastest way there is; raises zmq.Again."""
        if streams and (stream := streams.to(device)):
            if stream.is_full:
                raise zmq.Again
            send((header, reference, stream.next_place), None)
            stream.queue(outgoing)
            return "tcp_aes_gcm"
        offer = streams.offer(device) if streams else b""
        send(
            (header, reference, offer) if offer else (header, reference) if reference else (header,), outgoing
        )
        return "tcp_curve" if self.outgoing else "tcp_clear"

    def unpack(self, peer: str, parts: list[zmq.Frame]) -> Delivery | None:
        """Return the frame in the parts of a message; None if it has to wait for a payload in a stream."""
        views = _split(parts[0].buffer) if len(parts) == 1 else [part.buffer for part in parts]
        header, payload, place = bytes(views[0]), _aligned(views[-1]) if views[-1] else _EMPTY, b""
        if len(views) == 3:
            payload = self.opened.resolve(peer, bytes(views[1]), payload)
        elif len(views) == MAX_PARTS and self.outgoing:
            self.opened.open(peer, bytes(views[1]))
            if not len(payload):
                place = bytes(views[2])
            elif not self.opened.shares_with(peer):
                self.incoming.accept(peer, bytes(views[2]))
        elif len(views) != 2:
            header, payload = b"", payload[:0]  # no header, so refused later
        delivery = Delivery(peer, header, payload)
        if place or peer in self.incoming.waiting:
            self.incoming.hold(delivery, place)
            return None
        return delivery

    def forget(self, device: int) -> None:
        """Release the buffers that a dead neighbour has borrowed, and close its streams."""
        self.lender.forget(device)
        self.incoming.forget(str(device))
        if self._folder:
            self._folder.remove_abandoned()
        if self.outgoing:
            self.outgoing.forget(device)

    def readmit(self, device: int) -> None:
        """Prepare for the new process of a neighbour that was forgotten."""
        self.opened.forget(str(device))  # not earlier: its last frames may have come after the news
        self.lender.readmit(device)


def _send_parts(socket: Socket, parts: Sequence[bytes], outgoing: SendBuffer | None) -> None:
    """Queue some parts, and then the payload; None: it takes another way."""
    for part in parts:
        socket.send(part, _MORE)
    if outgoing is None:
        socket.send(b"", _LAST)
    elif len(outgoing.payload) < MIN_BYTES:
        socket.send(outgoing.payload.data, _LAST)  # a copy costs less than a tracker
    else:
        outgoing.sent(socket.send(outgoing.payload.data, _LAST, copy=False, track=True))


def _send_joined(socket: Socket, parts: Sequence[bytes], outgoing: SendBuffer | None) -> None:
    """Queue the same as `_send_parts`, copied into a single part."""
    sizes = [*map(len, parts), *[0] * (MAX_PARTS - 1 - len(parts))]
    start, padding = _JOINED.pack(_JOINED_MARK, len(parts), *sizes), bytes(-sum(sizes) % _ALIGNMENT_BYTES)
    payload = b"" if outgoing is None else outgoing.payload.data
    socket.send(b"".join((start, *parts, padding, payload)), _LAST, copy=outgoing is None)


def _split(message: memoryview) -> list[memoryview]:
    """Return the parts that a message joins; the message itself if it is none of that kind."""
    if len(message) < _JOINED.size:
        return [message]
    mark, num_parts, *sizes = _JOINED.unpack_from(message)
    if mark != _JOINED_MARK or not 0 < num_parts < MAX_PARTS:
        return [message]
    at, parts = _JOINED.size, []
    for size in sizes[:num_parts]:
        parts.append(message[at : at + size])
        at += size
    return [*parts, message[at + -at % _ALIGNMENT_BYTES :]]


def _aligned(part: memoryview) -> Bytes:
    """Return the bytes of a part; a copy if they are unaligned, as they may be in ZeroMQ's read buffer."""
    payload = np.frombuffer(part, dtype=np.uint8)
    if len(payload) < _FEW_BYTES or payload.ctypes.data % _ALIGNMENT_BYTES:
        return payload.copy()
    return payload
