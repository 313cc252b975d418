"""Payload buffers: sent without copying, and reused once neither ZeroMQ nor a receiver reads them."""

from collections import deque
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Protocol
from weakref import WeakSet, finalize

import numpy as np
import torch

from protocol.arrays import Bytes
from protocol.host.threads import start_thread
from protocol.link.buckets import MAX_BUCKETS_IN_FLIGHT

if TYPE_CHECKING:
    from node.transport.shared_memory import SharedBuffer

_FOR_ALL_GPUS = 1
"""cudaHostRegisterPortable."""


class Tracker(Protocol):
    """Follows one send of a buffer, like `zmq.MessageTracker`."""

    @property
    def done(self) -> bool:
        """Say whether nothing reads the buffer for this send any more."""


class SendBuffer:
    """A payload buffer that ZeroMQ or a neighbour may still be reading."""

    def __init__(
        self,
        payload: Bytes,
        shared: "SharedBuffer | None" = None,
        *,
        expires: bool = True,
        values: torch.Tensor | None = None,
    ) -> None:
        """shared: the shared memory that the payload lies in, if any.

        expires: whether later frames make this one needless, so that a link without a route may drop it.
        values: for nccl, a float32 vector on the GPU that follows a payload of at most 512 bytes.
        """
        self.values = values
        self.is_bucket = values is not None
        """Whether the buffer is needed again within the exchange, so that links must not keep it."""
        self.max_in_flight = MAX_BUCKETS_IN_FLIGHT
        """Buckets up to this one that the receiver may still lack; links keep them for a new connection."""
        self.expires = expires
        self.payload = payload
        self.shared = shared
        self.pool: Iterable[SendBuffer] = ()
        """The buffers with which it alternates, itself included."""
        self._trackers: list[Tracker] = []

    @property
    def num_bytes(self) -> int:
        """Size of the payload with its values on the GPU."""
        return len(self.payload) + (0 if self.values is None else self.values.nbytes)

    @property
    def free(self) -> bool:
        """Say whether every send of this buffer has finished, so that it may be overwritten."""
        self._trackers = [tracker for tracker in self._trackers if not tracker.done]
        return not self._trackers

    def sent(self, tracker: Tracker) -> None:
        """Register a send that may still read the buffer."""
        self._trackers.append(tracker)


class BufferPool:
    """Payload buffers of one size, reused once nothing reads them.

    Two are in use when no neighbour stalls: one is sent while the other is written. The neighbours' queues
    bound their number.
    """

    def __init__(self, num_bytes: int, allocate: Callable[[int], SendBuffer]) -> None:
        """allocate: returns a new buffer of a size [bytes]."""
        self._num_bytes = num_bytes
        self._allocate = allocate
        self._buffers: list[SendBuffer] = []
        self._members: WeakSet[SendBuffer] = WeakSet()  # a cycle would delay freeing their memory

    def take(self, number: int) -> list[SendBuffer]:
        """Return so many different buffers that are free; allocates them if necessary."""
        free: list[SendBuffer] = []
        for buffer in self._buffers:
            if len(free) < number and buffer.free:
                free.append(buffer)
        while len(free) < number:
            fresh = self._allocate(self._num_bytes)
            fresh.pool = self._members
            self._members.add(fresh)
            self._buffers.append(fresh)
            free.append(fresh)
        return free


class ReceiveBuffers:
    """Memory into which one thread receives buckets. It is reused, since new memory costs page faults."""

    MIN_BYTES = 2**18

    def __init__(self, max_bytes: int) -> None:
        self._max_bytes = max_bytes
        self._free: deque[Bytes] = deque(maxlen=MAX_BUCKETS_IN_FLIGHT)

    def take(self, num_bytes: int) -> Bytes:
        """Return an array whose memory is free again once all its views are gone."""
        if not self.MIN_BYTES <= num_bytes <= self._max_bytes:
            return np.empty(num_bytes, dtype=np.uint8)
        if not self._free or len(memory := self._free.pop()) < num_bytes:
            memory = np.empty(num_bytes, dtype=np.uint8)
        payload = np.frombuffer(memory.data, dtype=np.uint8, count=num_bytes)
        finalize(payload, self._free.append, memory).atexit = False
        return payload


def in_host_memory(num_bytes: int) -> SendBuffer:
    """Return a new buffer; page-locked if this process uses a GPU, which then copies to it at full speed."""
    locked = torch.cuda.is_initialized()  # type: ignore[no-untyped-call]
    return SendBuffer(torch.zeros(num_bytes, dtype=torch.uint8, pin_memory=locked).numpy())


def page_lock(payload: Bytes) -> None:
    """Page-lock an array for its lifetime, if this process uses CUDA; it stays pageable if CUDA refuses."""
    if not (torch.version.cuda and torch.cuda.is_initialized()):  # type: ignore[no-untyped-call]
        return
    runtime, address = torch.cuda.cudart(), payload.ctypes.data  # type: ignore[no-untyped-call]
    # A script need not have made its GPU the current one, and any other would get a new context.
    gpu = max(range(torch.cuda.device_count()), key=torch.cuda.memory_reserved)

    def unlock() -> None:
        with torch.cuda.device(gpu):
            runtime.cudaHostUnregister(address)

    def lock() -> None:
        torch.cuda.set_device(gpu)
        if int(runtime.cudaHostRegister(address, payload.nbytes, _FOR_ALL_GPUS)) == 0:
            finalize(payload, unlock).atexit = False

    # CUDA keeps a refusal as the thread's last error, and torch would raise it after the next kernel.
    start_thread("page-lock", lock).join()
