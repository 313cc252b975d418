"""Payloads in shared memory: a receiver on the same host reads them in place, without a copy over TCP.

A large payload buffer is an anonymous memory file. It has no name, so nothing remains of it after a kill, and
the size of /dev/shm does not limit it. Containers cannot open such files of each other, and use a folder
instead (shared_folder.py). Frame headers still go over ZeroMQ:

- A frame from an unopened buffer has the payload, a `Reference` to the buffer, and some to others of its
  pool. A receiver that can open them (same host, same user) marks that in their tables.
- Later frames from these buffers to this receiver have the reference only.
- For each payload that it no longer needs, the receiver adds 1 to its number in the table. The sender
  overwrites the buffer only when none is outstanding.
- A reference counts the payloads lent so far. The receiver thus notices those whose frames were lost with a
  connection, and releases them, too.

So a frame refers only to memory that its receiver has already opened: the payload stays readable if the
sender dies.
"""
# See docs/decisions/transport.md#shared-memory

import errno
import mmap
import os
import secrets
import struct
import weakref
from collections.abc import Container
from dataclasses import dataclass
from typing import ClassVar, NamedTuple, TypeAlias

import numpy as np

from node.transport.shared_folder import BufferFolder
from protocol.arrays import Bytes
from protocol.host.system import create_memory_file, leaves_enough_descriptors, open_memory_file

MIN_BYTES = 2**16
"""Smaller payloads go through the socket: copying them costs less than this bookkeeping."""
TOKEN_BYTES = 16
TABLE_BYTES = 2**16
"""Size of the table in front of the payload: the buffer's token, then one number for each receiver."""
MAX_RECEIVERS = (TABLE_BYTES - TOKEN_BYTES) // 8
MAX_REFERENCES = 5
"""References in one frame; their total length is sent as a uint8."""
_NAME = "hearsay"
_MAX_LOST = 2**16
"""More than a queue holds; a larger count is invalid."""

_Table: TypeAlias = "memoryview[int]"


@dataclass(frozen=True)
class Reference:
    """Refers a receiver to a buffer: 44 bytes, little endian."""

    token: bytes
    pid: int
    """Process id of the sender."""
    descriptor: int
    """The sender's file descriptor."""
    receiver: int
    """Device number of the receiver."""
    num_bytes: int
    """Size of the payload."""
    num_lent: int = 0
    """Payloads of this buffer that earlier frames have lent to the receiver."""

    FORMAT: ClassVar = struct.Struct(f"<{TOKEN_BYTES}sIIIQQ")

    def pack(self) -> bytes:
        """Return the bytes that go over the socket."""
        return self.FORMAT.pack(
            self.token, self.pid, self.descriptor, self.receiver, self.num_bytes, self.num_lent
        )


class Loan(NamedTuple):
    """A payload that a receiver reads in place; `done` has the meaning of `zmq.MessageTracker.done`."""

    table: _Table
    receiver: int
    number: int
    """Number of this payload among those lent from the buffer to this receiver, from 1."""
    dead: Container[int]

    @property
    def done(self) -> bool:
        """Say whether the receiver no longer needs the payload, or is dead."""
        return self.table[self.receiver] > self.number or self.receiver in self.dead


class SharedBuffer:
    """A payload buffer in shared memory, as its sender has it."""

    def __init__(self, num_bytes: int, dead: Container[int], folder: BufferFolder | None = None) -> None:
        """Allocate the buffer; raises OSError if that is not possible.

        dead: devices that died; payloads that they were reading count as released. folder: where the buffer
        lies; None: in an anonymous file.
        """
        size = TABLE_BYTES + num_bytes
        self._token = secrets.token_bytes(TOKEN_BYTES)
        if folder is None:
            descriptor = create_memory_file(_NAME, size, sparse_bytes=TABLE_BYTES)
        else:
            descriptor = folder.create(self._token, size)
            weakref.finalize(self, folder.remove, self._token).atexit = False
        weakref.finalize(self, os.close, descriptor).atexit = False
        if not leaves_enough_descriptors(descriptor):
            raise OSError(errno.EMFILE, os.strerror(errno.EMFILE))
        memory = mmap.mmap(descriptor, size)
        weakref.finalize(self, _give_up, memory).atexit = False
        memory[:TOKEN_BYTES] = self._token
        self._descriptor = descriptor
        self._table = _table(memory)
        self._dead = dead
        self._lent: dict[int, int] = {}
        self.payload = _payload(memory)

    def is_open(self, receiver: int) -> bool:
        """Say whether a receiver has opened the buffer."""
        return receiver < MAX_RECEIVERS and bool(self._table[receiver])

    def reference(self, receiver: int) -> bytes:
        """Return the packed reference for the next frame to a receiver."""
        num_bytes, num_lent = len(self.payload), self._lent.get(receiver, 0)
        return Reference.FORMAT.pack(
            self._token, os.getpid(), self._descriptor, receiver, num_bytes, num_lent
        )

    def lend(self, receiver: int) -> Loan:
        """Register that a receiver reads the payload in place."""
        self._lent[receiver] = number = self._lent.get(receiver, 0) + 1
        return Loan(self._table, receiver, number, self._dead)


@dataclass(slots=True)
class _Opened:
    """A buffer of another device."""

    memory: mmap.mmap
    num_lent: int = 0
    """Payloads that this device has got in place, or knows to be lost."""

    def release_lost(self, receiver: int, num_lent: int) -> None:
        """Release those of the first num_lent payloads whose frames have not arrived."""
        if 0 < (num_lost := num_lent - self.num_lent) < _MAX_LOST:
            _table(self.memory)[receiver] += num_lost
            self.num_lent = num_lent


class OpenedBuffers:
    """The buffers of other devices that this device has opened."""

    def __init__(self, folder: BufferFolder | None = None) -> None:
        """folder: where the buffers lie; None: in anonymous files."""
        self._folder = folder
        self._memory: dict[str, dict[bytes, _Opened]] = {}
        """By the name of the sender, and by token."""

    def shares_with(self, peer: str) -> bool:
        """Say whether a buffer of a sender could be opened."""
        return peer in self._memory

    def resolve(self, peer: str, packed: bytes, payload: Bytes) -> Bytes:
        """Return the payload of a frame with a reference.

        payload: the payload that came through the socket. If there is one, it is returned, and the buffer is
        opened for later frames. An invalid reference gives an empty payload, which is refused later.
        """
        if not _are_references(packed, MAX_REFERENCES if len(payload) else 1):
            return payload[:0]
        if len(payload):
            self.open(peer, packed)
            return payload
        token, _, _, receiver, _, num_lent = Reference.FORMAT.unpack(packed)
        buffer = self._memory.get(peer, {}).get(token)
        if buffer is None or receiver >= MAX_RECEIVERS:
            return payload
        buffer.release_lost(receiver, num_lent)
        if num_lent != buffer.num_lent:  # a frame on a new connection has overtaken it, and released it
            return payload
        buffer.num_lent += 1
        in_place = _payload(buffer.memory)
        weakref.finalize(in_place, _release, _table(buffer.memory), receiver)
        return in_place

    def open(self, peer: str, packed: bytes) -> None:
        """Open buffers and mark that in their tables, if they are on this host and this user may."""
        if _are_references(packed, MAX_REFERENCES):
            for fields in Reference.FORMAT.iter_unpack(packed):
                self._open(peer, Reference(*fields))

    def _open(self, peer: str, reference: Reference) -> None:
        opened = self._memory.get(peer, {})
        if reference.receiver >= MAX_RECEIVERS:
            return
        if reference.token in opened:
            opened[reference.token].release_lost(reference.receiver, reference.num_lent)
            return
        # A sender's frames arrive in order: none still refers to a buffer that it gave up before this one.
        for token in [token for token, one in opened.items() if one.memory[:TOKEN_BYTES] != token]:
            del opened[token]
        try:
            if self._folder is None:
                descriptor = open_memory_file(_NAME, reference.pid, reference.descriptor)
            else:
                descriptor = self._folder.open(reference.token)
        except OSError:
            return
        try:
            size = os.fstat(descriptor).st_size
            if not leaves_enough_descriptors(descriptor) or size != TABLE_BYTES + reference.num_bytes:
                return
            memory = mmap.mmap(descriptor, size)
        except OSError:
            return
        finally:
            os.close(descriptor)
        if memory[:TOKEN_BYTES] == reference.token:
            self._memory.setdefault(peer, opened)[reference.token] = _Opened(memory)
            _table(memory)[reference.receiver] = 1

    def forget(self, peer: str) -> None:
        """Close the buffers of a sender that died; payloads that are in use stay readable."""
        self._memory.pop(peer, None)


def _are_references(packed: bytes, at_most: int) -> bool:
    number, rest = divmod(len(packed), Reference.FORMAT.size)
    return 0 < number <= at_most and not rest


def _table(memory: mmap.mmap) -> _Table:
    """Return the table of receivers: 0 until one opens the buffer, then 1 + its released payloads."""
    return memoryview(memory)[TOKEN_BYTES:TABLE_BYTES].cast("q")


def _payload(memory: mmap.mmap) -> Bytes:
    return np.frombuffer(memory, dtype=np.uint8, offset=TABLE_BYTES)


def _release(table: _Table, receiver: int) -> None:
    table[receiver] += 1


def _give_up(memory: mmap.mmap) -> None:
    """Erase the token of a buffer that its sender no longer uses, so that receivers close it, too."""
    memory[:TOKEN_BYTES] = bytes(TOKEN_BYTES)
