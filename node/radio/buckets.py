"""The payloads of buckets: in reused buffers on the host, or with nccl and float32 on the GPU."""
# See docs/decisions/0140-large-models-pass-in-buckets.md

import numpy as np
import torch

from node.peers.frame_filter import Frame
from node.peers.inbox import Inbox
from node.peers.neighbours import Peers
from node.radio.packets import decode_packets, encode_packets
from node.transport.payloads import BufferPool, SendBuffer
from protocol.wire.codecs.codec import Layout

WINDOW = 2
"""Buckets that a device sends ahead: one is under way while the other is mixed."""


class BucketFrames:
    """Encodes the buckets of one device. Each buffer must be sent before the next one is taken."""

    def __init__(self, peers: Peers[Inbox]) -> None:
        self._peers = peers
        self._pools: dict[int, BufferPool] = {}

    def pack(
        self,
        values: torch.Tensor,
        layout: Layout,
        rounding: np.random.Generator | None = None,
    ) -> tuple[SendBuffer, int]:
        """Encode values into a buffer; also return how many are out of the codec's range."""
        if self._peers.sends_from_gpu and not values.is_cpu:
            return SendBuffer(np.zeros(0, dtype=np.uint8), values=values.clone()), 0
        outgoing = self._take(layout.payload_bytes)
        return outgoing, encode_packets(values, layout, outgoing.payload, rounding)

    def in_place(self, values: torch.Tensor, layout: Layout) -> SendBuffer | None:
        """Return values as a payload without a copy, if `Peers.complete` can wait for it."""
        if not (self._peers.sends_in_place and layout.kind == "float32" and values.is_cpu):
            return None
        outgoing = SendBuffer(values.contiguous().numpy().view(np.uint8))
        outgoing.is_bucket = True
        return outgoing

    def forward(self, frame: Frame) -> SendBuffer:
        """Return a received bucket in a buffer of this device."""
        if frame.values is not None:
            return SendBuffer(frame.payload, values=frame.values)
        outgoing = self._take(len(frame.payload))
        outgoing.payload[:] = frame.payload
        return outgoing

    def _take(self, num_bytes: int) -> SendBuffer:
        if num_bytes not in self._pools:
            self._pools[num_bytes] = self._peers.buffer_pool(num_bytes)
        [outgoing] = self._pools[num_bytes].take(1)
        outgoing.is_bucket = True
        return outgoing


def unpack_values(bucket: Frame | SendBuffer, layout: Layout, *, like: torch.Tensor) -> torch.Tensor:
    """Return the values of a bucket where `like` is; they must not be written."""
    if bucket.values is not None:
        return bucket.values.to(like.device)
    return decode_packets(bucket.payload, layout, like=like)
