"""Large payloads in streams: what they guarantee, with a relay that plays the network between two devices."""

import socket
import threading
from contextlib import ExitStack, contextmanager, suppress

import numpy as np
import psutil
import pytest
import zmq
from zmq.utils.garbage import GarbageCollectorThread

from node.transport.payloads import SendBuffer
from node.transport.shared_memory import MIN_BYTES
from node.transport.streams import incoming, outgoing
from node.transport.streams.cipher import LENGTH, OFFER, PIECE_BYTES, PLACE, TAG_BYTES, Encryptor, ticket_of
from node.transport.zmq import MIN_QUEUED_FRAMES, ZmqTransport
from protocol.host.network.connections import Keys
from protocol.wire.messages.from_coordinator import Neighbour
from tests.support.runs import wait_until

PATIENCE_S = 30.0
LARGE = MIN_BYTES
RECORD_BYTES = LENGTH.size + LARGE + TAG_BYTES


@contextmanager
def device(number, *, frame_bytes=LARGE, bind="tcp://127.0.0.1:*", **options):
    """Open a transport with keys, in a context of its own."""
    with (
        zmq.Context() as context,
        ZmqTransport.open(
            context,
            bind,
            name=str(number),
            frame_bytes=frame_bytes,
            queue_bytes=2**21,
            keys=Keys(),
            **options,
        ) as transport,
    ):
        yield transport


def link(**devices):
    """Make neighbours of two transports, given as d0=..., d1=..."""
    (a, one), (b, other) = devices.items()
    for here, number, there in ((one, int(b[1:]), other), (other, int(a[1:]), one)):
        here.admit({number: there.public_key})
        here.connect(number, there.address, there.public_key)


def filled(seed=1, num_bytes=LARGE):
    return SendBuffer(np.random.default_rng(seed).integers(0, 256, num_bytes, dtype=np.uint8))


def receive(transport):
    delivery = transport.receive(PATIENCE_S)
    assert delivery is not None
    return delivery


def deliver(sender, receiver, number, buffer):
    """Send a frame, and check that it is the next one that arrives."""
    assert sender.send(number, b"h", buffer)
    delivery = receive(receiver)
    assert delivery.header == b"h"
    assert np.array_equal(delivery.payload, buffer.payload)
    return delivery


def open_stream(sender, receiver, number=1):
    """Send a frame with an offer, and wait until the receiver has connected."""
    deliver(sender, receiver, number, filled())
    wait_until(lambda: sender._ways.outgoing.to(number))


@pytest.fixture
def stack():
    """Yield a stack of contexts that end with the test."""
    with ExitStack() as stack:
        yield stack


@pytest.fixture
def two(stack):
    """Return the transports of the neighbours 0 and 1."""
    zero, one = (stack.enter_context(device(number)) for number in range(2))
    link(d0=zero, d1=one)
    return zero, one


class Relay:
    """The network of the next stream: it passes on the ticket, and only what a test tells it to."""

    def __init__(self, stack, sender, receiver, number=1):
        connect = socket.create_connection
        self.to_receiver, receiver_end = map(stack.enter_context, socket.socketpair())
        self.to_receiver.settimeout(PATIENCE_S)

        def intercept(address, timeout):
            self.to_sender = stack.enter_context(connect(address, PATIENCE_S))
            return receiver_end

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(socket, "create_connection", intercept)
            deliver(sender, receiver, number, filled())
            self.ticket = self.to_receiver.recv(100)
        self.to_sender.sendall(self.ticket)
        wait_until(lambda: sender._ways.outgoing.to(number))
        self._sent = stack.enter_context(self.to_sender.makefile("rb"))

    def take(self):
        """Return the bytes of the next payload that the sender has written."""
        return self._sent.read(RECORD_BYTES)

    def cut(self):
        for end in (self.to_sender, self.to_receiver):
            with suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)


@pytest.fixture
def relay(stack, two):
    """Return the network of the stream from device 0 to device 1."""
    return Relay(stack, *two)


def assert_nothing_arrives_before_next_frame(sender, receiver, number=1):
    assert sender.send(number, b"next", filled(num_bytes=8))
    assert receive(receiver).header == b"next"


@pytest.mark.parametrize("num_bytes", [LARGE, PIECE_BYTES, PIECE_BYTES + 1, 3 * PIECE_BYTES - 5])
def test_payloads_arrive_unchanged(stack, num_bytes):
    zero, one = (stack.enter_context(device(number, frame_bytes=num_bytes)) for number in range(2))
    link(d0=zero, d1=one)
    open_stream(zero, one)
    for seed in range(3):
        buffer = filled(seed, num_bytes)
        delivery = deliver(zero, one, 1, buffer)
        assert (delivery.peer, delivery.payload.ctypes.data % 8) == ("0", 0)
        wait_until(lambda: buffer.free)  # noqa: B023
    assert zero.large_payload_bytes == {"tcp_curve": LARGE, "tcp_aes_gcm": 3 * num_bytes}


@pytest.mark.optional
def test_stream_over_ipv6(stack):
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        pytest.skip("no IPv6")
    zero, one = (stack.enter_context(device(number, bind="tcp://[::1]:*")) for number in range(2))
    link(d0=zero, d1=one)
    open_stream(zero, one)
    deliver(zero, one, 1, filled())


def test_frames_keep_their_order_while_a_payload_is_late(stack, two, relay):
    """Frames of other neighbours do not wait."""
    other = stack.enter_context(device(2))
    link(d1=two[1], d2=other)
    assert two[0].send(1, b"large", filled())
    assert two[0].send(1, b"small", filled(num_bytes=8))

    def both_wait():
        assert two[1].receive(0) is None
        return "0" in two[1]._ways.incoming.waiting and len(two[1]._ways.incoming.waiting["0"].frames) == 2

    wait_until(both_wait)
    deliver(other, two[1], 1, filled(num_bytes=8))
    relay.to_receiver.sendall(relay.take())
    assert [receive(two[1]).header for _ in range(2)] == [b"large", b"small"]


def test_memory_of_a_payload_is_reused_only_when_released(two):
    open_stream(*two)
    part = deliver(*two, 1, filled(1)).payload[8:16].view(np.float32)  # a view keeps the whole payload
    addresses = {deliver(*two, 1, filled(seed)).payload.ctypes.data for seed in range(2, 12)}
    assert part.tobytes() == filled(1).payload[8:16].tobytes()
    assert len(addresses) <= 2


def test_nothing_is_readable_and_no_key_repeats(stack):
    """Payloads of zeros show the key stream, which would repeat with a key and nonce, as after a restart."""
    one, blocks = stack.enter_context(device(1)), []
    for _ in range(2):
        with device(0) as zero, ExitStack() as network:
            one.forget(0)
            link(d0=zero, d1=one)
            relay = Relay(network, zero, one)
            for _ in range(2):
                assert zero.send(1, b"h", SendBuffer(np.zeros(LARGE, dtype=np.uint8)))
                relay.to_receiver.sendall(record := relay.take())
                assert not receive(one).payload.any()
                blocks += [record[start : start + 16] for start in range(LENGTH.size, RECORD_BYTES, 16)]
    assert len(set(blocks)) == len(blocks) > 4 * LARGE // 16


@pytest.mark.parametrize(
    "position", [2, 7, LENGTH.size, RECORD_BYTES - 1], ids=["shorter", "huge", "ciphertext", "tag"]
)
def test_changed_payload_is_dropped(two, relay, position, capsys):
    """The stream ends, and the next one works."""
    assert two[0].send(1, b"changed", filled())
    record = bytearray(relay.take())
    record[position] ^= 1
    with suppress(ConnectionError):
        relay.to_receiver.sendall(record)
    assert_nothing_arrives_before_next_frame(*two)
    relay.cut()
    wait_until(lambda: two[0]._ways.outgoing.to(1) is None)
    open_stream(*two)
    deliver(*two, 1, filled())
    assert "stream of device 0: a payload was modified in transit" in capsys.readouterr().err


def test_replayed_payload_is_dropped(two, relay):
    assert two[0].send(1, b"first", filled(1))
    relay.to_receiver.sendall(record := relay.take())
    assert receive(two[1]).header == b"first"
    assert two[0].send(1, b"second", filled(2))
    relay.to_receiver.sendall(record)
    assert_nothing_arrives_before_next_frame(*two)


def test_neighbour_cannot_write_a_payload_of_another(stack, two, relay):
    """Device 2 gets the same buffer from device 0, and so knows all that a receiver of it knows."""
    other, buffer = stack.enter_context(device(2)), filled()
    link(d0=two[0], d2=other)
    secret, _, _ = OFFER.unpack(two[0]._ways.outgoing.offer(2))
    open_stream(two[0], other, 2)
    assert two[0].send(1, b"h", buffer)
    deliver(two[0], other, 2, buffer)
    Encryptor(relay.to_receiver, secret).write(filled(2).payload)
    assert_nothing_arrives_before_next_frame(*two)


def test_neighbour_cannot_claim_a_payload_of_another(stack, two, relay):
    """It has seen the ticket on the network, and names it in a frame of its own."""
    other = stack.enter_context(device(2))
    link(d1=two[1], d2=other)
    other._dealers[1].send_multipart([b"claimed", b"", PLACE.pack(relay.ticket, 0), b""])
    assert_nothing_arrives_before_next_frame(other, two[1])
    assert two[0].send(1, b"real", filled())
    relay.to_receiver.sendall(relay.take())
    assert receive(two[1]).header == b"real"


def test_ticket_counts_once(two, relay):
    two[0]._ways.outgoing.offer(2)  # the port is read only while an offer is open
    with socket.create_connection(relay.to_sender.getpeername(), PATIENCE_S) as again:
        again.sendall(relay.ticket)
        again.setblocking(False)
        wait_until(lambda: two[0]._ways.outgoing.to(2) is None and has_ended(again))
    assert two[0].send(1, b"h", filled())
    assert len(relay.take()) == RECORD_BYTES


def has_ended(connection):
    """Say whether the other end has closed a connection that does not block, without sending anything."""
    try:
        assert connection.recv(1) == b""
    except BlockingIOError:
        return False
    except ConnectionError:
        pass
    return True


def test_strangers_at_the_port(stack, two):
    """Silent and talking ones get nothing, take no thread, and only a few of them are kept."""
    _, _, port = OFFER.unpack(two[0]._ways.outgoing.offer(1))
    strangers, threads = [], set(threading.enumerate())
    for number in range(3 * outgoing.MAX_UNNAMED):
        stranger = stack.enter_context(socket.create_connection(("127.0.0.1", port), PATIENCE_S))
        stranger.sendall(bytes(1000 * (number % 3 == 0)))
        stranger.setblocking(False)
        strangers.append(stranger)

    def few_are_kept():
        assert two[0]._ways.outgoing.to(1) is None
        return sum(not has_ended(stranger) for stranger in strangers) <= outgoing.MAX_UNNAMED

    wait_until(few_are_kept)
    assert set(threading.enumerate()) <= threads
    open_stream(*two)
    deliver(*two, 1, filled())


def test_port_behind_a_firewall(two, monkeypatch, capsys):
    """Payloads stay in their frames, the device says so once, and it uses the port once that is open."""

    def refuse(address, timeout):
        raise TimeoutError("timed out")

    with monkeypatch.context() as patch:
        patch.setattr(socket, "create_connection", refuse)
        for seed in range(3):
            deliver(*two, 1, filled(seed))
            wait_until(lambda: two[1]._ways.incoming._streams["0"].has_ended)
    assert two[0].large_payload_bytes == {"tcp_curve": 3 * LARGE}
    [line] = capsys.readouterr().err.splitlines()
    assert "stream of device 0: no connection to port" in line
    open_stream(*two)


def test_payload_of_a_lost_frame_is_skipped(two):
    """ZeroMQ loses frames when its connection breaks."""
    open_stream(*two)
    two[0]._ways.outgoing.to(1).queue(filled(1))
    deliver(*two, 1, filled(2))


def test_stream_that_only_its_sender_knows_to_be_broken(two, relay):
    """As behind a NAT that has forgotten the connection: the next offer ends the receiver's wait."""
    assert two[0].send(1, b"lost", filled())
    relay.to_sender.shutdown(socket.SHUT_RDWR)
    wait_until(lambda: two[0]._ways.outgoing.to(1) is None)
    open_stream(*two)
    deliver(*two, 1, filled())


def test_frames_behind_a_missing_payload_take_bounded_memory(two, relay):
    assert two[0].send(1, b"lost", filled())
    limits, small, arrived = two[1]._ways.incoming._limits, filled(num_bytes=MIN_BYTES - 1), []

    def send_small():
        arrived.extend(iter(lambda: two[1].receive(0), None))
        return two[0].send(1, b"small", small)

    for _ in range(limits.num_payloads * limits.payload_bytes // MIN_BYTES + 1):
        wait_until(send_small)
    assert (arrived or [receive(two[1])])[0].header == b"small"


def test_unread_payloads_take_bounded_memory():
    """The reading thread stops at the limit, also for payloads that no frame names."""
    secret, arrived = bytes(32), threading.Semaphore(0)
    with socket.create_server(("127.0.0.1", 0)) as server:
        stream = incoming.IncomingStream(
            server.getsockname(), secret, incoming.Limits(2, 100), arrived.release
        )
        with server.accept()[0] as connection:
            assert connection.recv(100) == ticket_of(secret)
            encryptor = Encryptor(connection, secret)
            for seed in range(5):
                encryptor.write(filled(seed, 100).payload)
            assert all(arrived.acquire(timeout=PATIENCE_S) for _ in range(2))
            assert not arrived.acquire(timeout=0.1)
            assert stream.take(0) is not None
            assert arrived.acquire(timeout=PATIENCE_S)
            stream.close()


def test_full_stream_refuses_frames_until_its_neighbour_is_forgotten(stack):
    """The neighbour reads headers, but the network takes no payload."""
    huge = SendBuffer(np.zeros(2**25, dtype=np.uint8))  # more than the kernel's buffers take
    zero, one = (stack.enter_context(device(number, frame_bytes=len(huge.payload))) for number in range(2))
    link(d0=zero, d1=one)
    Relay(stack, zero, one)
    num_queued = 0

    def is_full():
        nonlocal num_queued
        assert one.receive(0) is None
        num_queued += zero.send(1, b"h", huge)
        assert num_queued <= MIN_QUEUED_FRAMES + 1  # one is being written
        return num_queued > MIN_QUEUED_FRAMES

    wait_until(is_full)
    for _ in range(3):
        one.receive(0.01)
        assert is_full()
    assert not huge.free
    zero.forget(1)
    assert huge.free


def test_flush_sends_queued_payloads(stack):
    buffer = filled(num_bytes=2**23)
    one = stack.enter_context(device(1, frame_bytes=2**23))
    with device(0, frame_bytes=2**23) as zero:
        link(d0=zero, d1=one)
        open_stream(zero, one)
        assert all(zero.send(1, b"h", buffer) for _ in range(2))
        zero.flush(PATIENCE_S)
    for _ in range(2):
        assert np.array_equal(receive(one).payload, buffer.payload)


def test_neighbour_that_returns(stack, two):
    """Its former process may only have hung: that cannot disturb the stream of the new one."""
    open_stream(*two)
    new = stack.enter_context(device(0))
    fields = dict.fromkeys(("weight", "mean_snr_db", "mean_snr_there_db", "slot", "turn"), 0)
    where = {"address": new.address, "public_key": new.public_key, "position_m": (0, 0)}
    two[1].readmit(Neighbour(device=0, incarnation=1, **where, **fields))
    new.admit({1: two[1].public_key})
    new.connect(1, two[1].address, two[1].public_key)
    open_stream(new, two[1])
    wait_until(lambda: two[0]._ways.outgoing.to(1) is None)
    deliver(*two, 1, filled())  # with an offer
    deliver(new, two[1], 1, filled())
    assert new.large_payload_bytes["tcp_aes_gcm"] == LARGE


def test_no_stream_where_memory_is_shared(stack):
    zero, one = (stack.enter_context(device(number, shares_memory=True)) for number in range(2))
    link(d0=zero, d1=one)
    buffer = zero.allocate(LARGE)
    for _ in range(3):
        deliver(zero, one, 1, buffer)
    assert zero.large_payload_bytes == {"tcp_curve": LARGE, "shared_memory": 2 * LARGE}
    assert not one._ways.incoming._streams


def test_shared_memory_takes_over_from_a_stream(stack):
    """The first payload for a device that returns is in no shared buffer."""
    zero, one = (stack.enter_context(device(number, shares_memory=True)) for number in range(2))
    link(d0=zero, d1=one)
    open_stream(zero, one)
    buffer = zero.allocate(LARGE)
    for _ in range(2):
        deliver(zero, one, 1, buffer)
    assert zero.large_payload_bytes == dict.fromkeys(("tcp_curve", "tcp_aes_gcm", "shared_memory"), LARGE)


@pytest.mark.parametrize("payload", [b"", b"payload"], ids=["place", "offer"])
def test_note_of_a_wrong_size(two, payload):
    open_stream(*two)
    ticket = two[1]._ways.incoming._streams["0"].ticket
    two[0]._dealers[1].send_multipart([b"wrong", b"", ticket + b"?", payload])
    if payload:
        assert receive(two[1]).header == b"wrong"
    deliver(*two, 1, filled())


def test_no_thread_and_no_port_is_left():
    def in_use():
        ports = {connection.laddr for connection in psutil.Process().net_connections("tcp")}
        # pyzmq starts one thread for the whole process with its first message that is not copied.
        return {one for one in threading.enumerate() if not isinstance(one, GarbageCollectorThread)} | ports

    before = in_use()
    with device(0) as zero, device(1) as one:
        link(d0=zero, d1=one)
        open_stream(zero, one)
        deliver(zero, one, 1, filled())
    assert in_use() <= before
