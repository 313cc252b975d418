"""Small frames that share a message arrive as they were sent, and count as they would alone."""

from collections import deque

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from node.peers.bundles import BUNDLE, MAX_BUNDLES, MAX_FRAMES, SMALL_BYTES, Bundles, unbundle
from node.transport.payloads import SendBuffer, in_host_memory
from node.transport.transport import Delivery
from protocol.wire.frame import HEADER_BYTES

FULL = 9


class Loopback:
    """A transport that receives what it sends, with the receiver as peer; the queue of one device is full."""

    allocate = staticmethod(in_host_memory)

    def __init__(self):
        self.bytes_sent, self.messages, self.buffers = 0, deque(), []

    def send(self, device, header, outgoing):
        if device == FULL:
            return False
        self.messages.append(Delivery(str(device), header, outgoing.payload.copy()))
        self.buffers.append(outgoing)
        self.bytes_sent += len(header) + len(outgoing.payload)
        return True

    def receive(self, timeout_s):
        return self.messages.popleft() if self.messages else None


class Unread(SendBuffer):
    """A buffer that its receiver has not read yet."""

    free = False


def frame(number, size):
    rng = np.random.default_rng(number)
    return rng.bytes(HEADER_BYTES), SendBuffer(rng.integers(256, size=size, dtype=np.uint8))


@given(
    st.lists(st.tuples(st.integers(0, 1), st.sampled_from([0, 1, 8, 1001, SMALL_BYTES + 1])), max_size=80),
    st.sampled_from([1, 3000, 2**20]),
)
def test_frames_arrive_in_order(sends, max_bytes):
    wire = Loopback()
    bundles, sent = Bundles(wire, max_bytes=max_bytes), []
    for _ in range(2):  # the second time in used buffers, and with fewer frames
        bundles.gather()
        for number, (device, size) in enumerate(sends):
            header, outgoing = frame(number, size)
            assert bundles.send(device, header, outgoing)
            sent.append((str(device), header, outgoing.payload.tobytes()))
        assert bundles.flush() == set()
        sends = sends[:-1]
    assert all(len(one.payload) < max_bytes + 1024 for one in wire.messages if one.header == BUNDLE)
    received = list(iter(lambda: bundles.receive(0), None))
    assert all(one.payload.ctypes.data % 8 == 0 for one in received if len(one.payload))
    found = [(one.peer, one.header, one.payload.tobytes()) for one in received]
    assert sorted(found, key=lambda one: one[0]) == sorted(sent, key=lambda one: one[0])
    assert bundles.bytes_sent == sum(len(header) + len(payload) for _, header, payload in sent)


def test_children_share_one_buffer():
    wire, frames = Loopback(), [frame(number, 500) for number in range(8)]
    bundles = Bundles(wire, max_bytes=2**20)
    bundles.gather()
    for header, outgoing in frames:
        for device in (1, 2, FULL):
            bundles.send(device, header, outgoing)
    assert not wire.messages
    assert bundles.flush() == {FULL}
    one, other = wire.buffers
    assert one is other
    assert not bundles.send(FULL, *frames[0]), "no longer held back"
    assert bundles.flush() == set()


@pytest.mark.parametrize(("num_clients", "num_copies"), [(MAX_BUNDLES, MAX_BUNDLES), (MAX_BUNDLES + 1, 1)])
def test_a_model_is_not_copied_for_many_clients(num_clients, num_copies):
    """Each client has a schedule of its own before the common model."""
    wire, model = Loopback(), frame(0, 10_000)
    wire.allocate = lambda num_bytes: Unread(np.empty(num_bytes, dtype=np.uint8))
    bundles = Bundles(wire, max_bytes=2**20)
    bundles.gather()
    for client in range(FULL + 1, FULL + 1 + num_clients):
        bundles.send(client, *frame(client, 64))
        bundles.send(client, *model)
    assert bundles.flush() == set()
    assert len({one for one in wire.buffers if len(one.payload) >= 10_000}) == num_copies
    assert [len(one.payload) for one in iter(lambda: bundles.receive(0), None)] == [64, 10_000] * num_clients


@pytest.mark.parametrize("fill", [0, 1, 255, None])
@pytest.mark.parametrize("size", [0, 7, 100, 10**6])
def test_any_bytes_cause_bounded_work(fill, size):
    payload = frame(0, size)[1].payload if fill is None else np.full(size, fill, dtype=np.uint8)
    frames = unbundle(Delivery("1", BUNDLE, payload))
    assert 1 <= len(frames) <= MAX_FRAMES  # so that the frame filter counts the message
    assert sum(len(one.payload) for one in frames) <= size


def test_bundle_of_too_many_frames():
    entry = np.frombuffer(bytes(4) + b"h" * HEADER_BYTES + bytes(-(4 + HEADER_BYTES) % 8), dtype=np.uint8)
    assert len(unbundle(Delivery("1", BUNDLE, np.tile(entry, 1000)))) == MAX_FRAMES


def test_buffers_of_bundles_take_bounded_memory():
    """Timing decides how many chunks are ready together, and each size of a bundle keeps a buffer."""
    wire, chunk = Loopback(), frame(0, SMALL_BYTES - 1000)
    bundles = Bundles(wire, max_bytes=2**30)
    for number in range(1, MAX_FRAMES + 1):
        bundles.gather()
        for _ in range(number):
            bundles.send(1, *chunk)
        bundles.flush()
        assert len(list(iter(lambda: bundles.receive(0), None))) == number
    assert sum(len(one.payload) for one in set(wire.buffers)) < 16 * SMALL_BYTES
