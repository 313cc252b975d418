"""Payloads in shared memory: read in place, reused only once released, and refused if they are none."""

import ctypes
import fcntl
import os
import resource
import signal
from contextlib import ExitStack, contextmanager
from pathlib import Path

import numpy as np
import pytest
import zmq

from node.transport.payloads import BufferPool
from node.transport.shared_memory import MAX_RECEIVERS, MIN_BYTES, TABLE_BYTES, OpenedBuffers, Reference
from node.transport.ways import _split
from node.transport.zmq import MIN_QUEUED_FRAMES, ZmqTransport
from tests.support.runs import wait_until

LARGE = 4 * MIN_BYTES
PATIENCE_S = 30.0
EMPTY = np.empty(0, dtype=np.uint8)


@contextmanager
def device(context, name, *, shares_memory=True):
    with ZmqTransport.open(
        context,
        "tcp://127.0.0.1:*",
        name=name,
        frame_bytes=LARGE,
        queue_bytes=2**20,
        shares_memory=shares_memory,
    ) as transport:
        yield transport


@pytest.fixture
def three():
    """Yield three transports; the first is connected to the others."""
    with zmq.Context() as context, ExitStack() as stack:
        transports = [stack.enter_context(device(context, str(number))) for number in range(3)]
        for number in (1, 2):
            transports[0].connect(number, transports[number].address)
        yield transports


def deliver(sender, receiver, device_, outgoing):
    """Send a buffer, and return the payload as received."""
    wait_until(lambda: sender.send(device_, b"h", outgoing))  # ZeroMQ notices room in a queue only later
    delivery = receiver.receive(PATIENCE_S)
    assert (delivery.peer, delivery.header) == ("0", b"h")
    return delivery.payload


def filled(transport, seed=1):
    outgoing = transport.allocate(LARGE)
    outgoing.payload[:] = np.random.default_rng(seed).integers(0, 256, LARGE, dtype=np.uint8)
    return outgoing


def is_in_place(received, outgoing):
    """Change the sent buffer for a moment, and see whether the received payload changes."""
    before = received[0]
    outgoing.payload[0] ^= 1
    changed = received[0] != before
    outgoing.payload[0] ^= 1
    return changed


def test_second_frame_is_read_in_place(three):
    outgoing = filled(three[0])
    first = deliver(three[0], three[1], 1, outgoing)
    assert np.array_equal(first, outgoing.payload)
    assert not is_in_place(first, outgoing)
    wait_until(lambda: outgoing.free)  # the socket's copy is the receiver's own
    second = deliver(three[0], three[1], 1, outgoing)
    assert np.array_equal(second, outgoing.payload)
    assert is_in_place(second, outgoing)
    assert not is_in_place(deliver(three[0], three[2], 2, outgoing), outgoing)  # another receiver, its first


@pytest.mark.parametrize("num_buffers", [2, 5, 8])
def test_one_frame_opens_up_to_five_buffers_of_its_pool(three, num_buffers):
    first, *others = BufferPool(LARGE, three[0].allocate).take(num_buffers)
    [foreign] = BufferPool(LARGE, three[0].allocate).take(1)
    deliver(three[0], three[1], 1, first)
    opened = [one for one in others if one.shared.is_open(1)]
    assert len(opened) == min(num_buffers, 5) - 1
    assert not foreign.shared.is_open(1)
    for outgoing in opened:
        received = deliver(three[0], three[1], 1, outgoing)
        assert is_in_place(received, outgoing)
        assert not outgoing.free
        del received
        assert outgoing.free


def test_buffer_is_reused_only_when_released(three):
    pool = BufferPool(LARGE, three[0].allocate)
    [outgoing] = pool.take(1)
    for receiver in (1, 2):
        deliver(three[0], three[receiver], receiver, outgoing)
    wait_until(lambda: outgoing.free)  # ZeroMQ releases the first frames in a thread of its own
    held = [deliver(three[0], three[receiver], receiver, outgoing) for receiver in (1, 2)]
    values = held[1][8:16].view(np.float32)  # a view keeps the whole payload
    held.clear()
    assert not outgoing.free
    [fresh] = pool.take(1)
    assert fresh is not outgoing
    del values
    assert outgoing.free
    assert pool.take(1) == [outgoing]


def test_forgetting_a_receiver_releases_its_payloads(three):
    outgoing = filled(three[0])
    deliver(three[0], three[1], 1, outgoing)
    wait_until(lambda: outgoing.free)
    held = deliver(three[0], three[1], 1, outgoing)
    assert not outgoing.free
    three[0].forget(1)
    assert outgoing.free
    assert len(held) == LARGE


def test_payload_of_a_lost_frame_is_released_by_the_next_one(three):
    outgoing = filled(three[0])
    deliver(three[0], three[1], 1, outgoing)
    wait_until(lambda: outgoing.free)
    three[0].send(1, b"h", outgoing)
    _, joined = three[1]._router.recv_multipart()
    _, lost, _ = map(bytes, _split(memoryview(joined)))
    again = deliver(three[0], three[1], 1, outgoing)
    assert not outgoing.free
    del again
    assert outgoing.free
    assert not len(three[1]._ways.opened.resolve("0", lost, EMPTY))  # the buffer may be overwritten by now


def test_refused_send_lends_nothing(three):
    outgoing = filled(three[0])
    deliver(three[0], three[1], 1, outgoing)
    wait_until(lambda: outgoing.free)
    sent = 0
    while three[0].send(1, b"h", outgoing):
        sent += 1
    for _ in range(sent):
        three[1].receive(PATIENCE_S)
    wait_until(lambda: outgoing.free)


def test_receiver_that_hangs_keeps_few_buffers(three):
    """Further payloads go through the socket, where they fill the queue."""
    outgoing = filled(three[0])
    deliver(three[0], three[1], 1, outgoing)
    held = [deliver(three[0], three[1], 1, outgoing) for _ in range(MIN_QUEUED_FRAMES + 1)]
    assert [is_in_place(payload, outgoing) for payload in held] == [True] * MIN_QUEUED_FRAMES + [False]
    held.clear()
    assert is_in_place(deliver(three[0], three[1], 1, outgoing), outgoing)


def test_small_payloads_and_other_transports_are_not_shared(three):
    assert three[0].allocate(MIN_BYTES - 1).shared is None
    with zmq.Context() as context, device(context, "0", shares_memory=False) as transport:
        assert transport.allocate(LARGE).shared is None


SENDER = """\
import sys, zmq
from node.transport.zmq import ZmqTransport
with zmq.Context() as context, ZmqTransport.open(
    context, "tcp://127.0.0.1:*", name="0", frame_bytes=2**18, queue_bytes=2**20, shares_memory=True
) as transport:
    transport.connect(1, sys.argv[1])
    outgoing = transport.allocate(2**18)
    outgoing.payload[:] = 7
    transport.send(1, b"h", outgoing)
    while not outgoing.shared.is_open(1):
        transport.receive(0.01)
    transport.send(1, b"h", outgoing)
    print("sent", flush=True)
    transport.receive(1000)
"""


def test_payload_outlives_a_killed_sender(commands):
    before = set(Path("/dev", "shm").iterdir())
    with zmq.Context() as context, device(context, "1") as receiver:
        sender = commands.python(SENDER, receiver.address)
        first = receiver.receive(PATIENCE_S)
        assert sender.stdout.readline() == "sent\n"
        second = receiver.receive(PATIENCE_S)
        sender.send_signal(signal.SIGKILL)
        sender.communicate()
        for delivery in (first, second):
            assert np.array_equal(delivery.payload, np.full(LARGE, 7, dtype=np.uint8))
    new = set(Path("/dev", "shm").iterdir()) - before
    assert not [one for one in new if one.is_file()]  # simulations of other tests keep their folders there


def test_no_shared_memory_left(three, capsys):
    """A host that cannot share memory sends payloads through the sockets, and says so once."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (3, hard))
    try:
        buffers = [three[0].allocate(LARGE) for _ in range(2)]
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
    assert [buffer.shared for buffer in buffers] == [None, None]
    assert capsys.readouterr().err == (
        "node: warning: no shared memory (Too many open files): payloads go through the sockets\n"
    )
    for _ in range(2):
        assert not is_in_place(deliver(three[0], three[1], 1, buffers[0]), buffers[0])


# The values of Linux, which the Pythons of conda and uv lack.
MFD_ALLOW_SEALING, F_ADD_SEALS, F_SEAL_SHRINK, F_SEAL_GROW = 2, 1033, 2, 4


def memory_file(*, name="hearsay", seals=F_SEAL_SHRINK | F_SEAL_GROW, size=TABLE_BYTES + LARGE):
    descriptor = ctypes.CDLL(None).memfd_create(name.encode(), MFD_ALLOW_SEALING)
    os.ftruncate(descriptor, size)
    fcntl.fcntl(descriptor, F_ADD_SEALS, seals)
    return descriptor


@pytest.mark.parametrize(
    "fault",
    [
        {"name": "other"},
        {"seals": F_SEAL_SHRINK},  # could grow: its size would be no size
        {"seals": F_SEAL_GROW},  # could shrink: SIGBUS
        {"size": TABLE_BYTES + LARGE - 1},
        {"token": b"x" * 16},
        {"receiver": MAX_RECEIVERS},
        {"pid": 2**32 - 1},
        {"descriptor": 2**32 - 1},
        {},
    ],
    ids=str,
)
def test_which_references_are_opened(fault):
    """Only a sealed buffer of the right name, size and token is; the last case has no fault."""
    file = {key: value for key, value in fault.items() if key in ("name", "seals", "size")}
    rest = {key: value for key, value in fault.items() if key not in file}
    descriptor = memory_file(**file)
    try:
        fields = {"token": bytes(16), "pid": os.getpid(), "descriptor": descriptor, "receiver": 1} | rest
        packed = Reference(**fields, num_bytes=LARGE).pack()
        opened, payload = OpenedBuffers(), np.ones(5, dtype=np.uint8)
        assert opened.resolve("0", packed, payload) is payload
        assert len(opened.resolve("0", packed, EMPTY)) == (0 if fault else LARGE)
    finally:
        os.close(descriptor)


def test_broken_reference_gives_no_payload():
    for packed in (b"", b"x" * 43, b"x" * 44, b"x" * 1000):
        assert len(OpenedBuffers().resolve("0", packed, EMPTY)) == 0
    assert len(OpenedBuffers().resolve("0", b"x", np.ones(5, dtype=np.uint8))) == 0


def test_buffer_is_not_free_while_its_first_frame_is_queued():
    with zmq.Context() as context, device(context, "0") as sender:
        sender.connect(1, "tcp://127.0.0.1:1")  # nobody listens
        outgoing = filled(sender)
        assert sender.send(1, b"h", outgoing)
        assert not outgoing.free


def test_receivers_close_buffers_that_their_sender_gave_up(three):
    for _ in range(5):
        outgoing = filled(three[0])
        deliver(three[0], three[1], 1, outgoing)
        last = deliver(three[0], three[1], 1, outgoing)
        expected = outgoing.payload.copy()
        del outgoing
        assert np.array_equal(last, expected)
    assert len(three[1]._ways.opened._memory["0"]) <= 2
