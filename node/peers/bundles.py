"""Bundles: small frames for one neighbour share a message on the host. The radio does not know of them.

A message costs system calls and wakes its receiver, which takes longer than adding a small chunk of a tree.

    header   BUNDLE
    payload  for each frame: bytes of its payload (u32), its header, its payload; all padded to 8 bytes
"""

import struct
from collections import deque
from collections.abc import Sequence
from typing import TypeAlias

from node.transport.payloads import BufferPool, SendBuffer
from node.transport.transport import Delivery, Transport
from protocol.wire.frame import HEADER_BYTES

BUNDLE = b"HSAY bundle"
MAX_FRAMES = 32
MAX_BUNDLES = 16
"""With more different ones at once, each frame has its own message, since bundles copy their payloads."""
SMALL_BYTES = 2**18
"""Larger payloads have a message of their own, so that hops overlap."""
MAX_BYTES = 2**20
"""Limit for a bundle of any model, since each size of a bundle keeps its buffers."""
_STEP_BYTES = 1024
"""Bundles are padded to a multiple of this, so that few sizes of buffers serve all."""
_ENTRY = struct.Struct(f"<I{HEADER_BYTES}s{-(4 + HEADER_BYTES) % 8}x")
_END = bytes(HEADER_BYTES)

_Frame: TypeAlias = tuple[bytes, SendBuffer]


class Bundles:
    """Stands in front of a transport; outside `gather` and `flush` it passes each frame on at once."""

    def __init__(self, transport: Transport, *, max_bytes: int) -> None:
        """max_bytes: limit for the frames of a bundle together."""
        self._transport = transport
        self._max_bytes = min(max_bytes, MAX_BYTES)
        self._gathered: dict[int, list[_Frame]] | None = None
        self._pools: dict[int, BufferPool] = {}
        self._padding_bytes = 0
        self._refused: set[int] = set()
        self.unread: deque[Delivery] = deque()
        """The rest of the bundle that came last."""

    @property
    def bytes_sent(self) -> int:
        """Bytes of all frames sent so far, headers included, however they were bundled."""
        return self._transport.bytes_sent - self._padding_bytes

    def gather(self) -> None:
        """Hold small frames back until `flush`."""
        self._gathered = {}

    def send(self, device: int, header: bytes, outgoing: SendBuffer) -> bool:
        """Queue a frame for a neighbour as a transport does; `flush` says if one that was held back fails."""
        if (
            self._gathered is not None
            and len(outgoing.payload) <= SMALL_BYTES
            and len(header) == HEADER_BYTES
            and not outgoing.is_bucket
        ):
            self._gathered.setdefault(device, []).append((header, outgoing))
            return True
        if self._gathered and device in self._gathered:  # frames arrive in order
            self._send_together([device], self._gathered.pop(device))
        return self._transport.send(device, header, outgoing)

    def flush(self) -> set[int]:
        """Send the frames that were held back; return the neighbours whose queue was full or gone."""
        receivers: dict[tuple[_Frame, ...], list[int]] = {}
        for device, frames in (self._gathered or {}).items():
            receivers.setdefault(tuple(frames), []).append(device)
        self._gathered = None
        for same, devices in receivers.items():
            for some in [same] if len(receivers) <= MAX_BUNDLES else [(frame,) for frame in same]:
                self._send_together(devices, some)
        refused, self._refused = self._refused, set()
        return refused

    def receive(self, timeout_s: float) -> Delivery | None:
        """Return the next received frame; None if none came in time."""
        if not self.unread:
            delivery = self._transport.receive(timeout_s)
            if delivery is None or delivery.header != BUNDLE:
                return delivery
            self.unread += unbundle(delivery)
        return self.unread.popleft()

    def _send_together(self, devices: Sequence[int], frames: Sequence[_Frame]) -> None:
        for some in self._split(frames):
            header, outgoing = some[0] if len(some) == 1 else (BUNDLE, self._pack(some))
            frames_bytes = sum(len(its_header) + len(one.payload) for its_header, one in some)
            for device in devices:
                if self._transport.send(device, header, outgoing):
                    self._padding_bytes += len(header) + len(outgoing.payload) - frames_bytes
                else:
                    self._refused.add(device)

    def _split(self, frames: Sequence[_Frame]) -> list[list[_Frame]]:
        """Return the frames of each message, in their order."""
        messages: list[list[_Frame]] = []
        free_bytes = 0
        for frame in frames:
            num_bytes = _entry_bytes(len(frame[1].payload))
            if num_bytes > free_bytes or len(messages[-1]) == MAX_FRAMES:
                messages.append([])
                free_bytes = self._max_bytes
            messages[-1].append(frame)
            free_bytes -= num_bytes
        return messages

    def _pack(self, frames: Sequence[_Frame]) -> SendBuffer:
        num_bytes = sum(_entry_bytes(len(outgoing.payload)) for _, outgoing in frames)
        num_bytes += -num_bytes % _STEP_BYTES
        if num_bytes not in self._pools:
            self._pools[num_bytes] = BufferPool(num_bytes, self._transport.allocate)
        [bundle] = self._pools[num_bytes].take(1)
        at, memory = 0, bundle.payload.data
        for header, outgoing in frames:
            size = len(outgoing.payload)
            _ENTRY.pack_into(memory, at, size, header)
            memory[at + _ENTRY.size : at + _ENTRY.size + size] = outgoing.payload.data
            at += _entry_bytes(size)
        memory[at:] = bytes(num_bytes - at)
        return bundle


def unbundle(bundle: Delivery) -> list[Delivery]:
    """Return the frames of a bundle, unchecked and without a copy; if it has none, the message itself."""
    frames: list[Delivery] = []
    at, payload = 0, bundle.payload
    while at + _ENTRY.size <= len(payload) and len(frames) < MAX_FRAMES:
        size, header = _ENTRY.unpack_from(payload.data, at)
        if header == _END:
            break
        frames.append(Delivery(bundle.peer, header, payload[at + _ENTRY.size : at + _ENTRY.size + size]))
        at += _entry_bytes(size)
    return frames or [bundle]


def _entry_bytes(payload_bytes: int) -> int:
    return _ENTRY.size + payload_bytes + -payload_bytes % 8
