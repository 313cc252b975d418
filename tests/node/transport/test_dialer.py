"""A dialer whose relay is down, or ends a connection amid its handshake."""

import select
import socket

import zmq

from node.transport.remote.dialer import Dialer, DialSettings
from protocol.host.network.connections import Keys, use_key
from tests.support.tunnel import TIMEOUT_S


def test_dialer_is_closed_after_the_relay_has_refused_it():
    """With ZeroMQ's SOCKS5 client, this aborts the process."""
    with socket.socket() as closed, zmq.Context() as context:
        closed.bind(("127.0.0.1", 0))
        relay = f"tcp://127.0.0.1:{closed.getsockname()[1]}"
        dialer = Dialer(
            DialSettings(context, "0", Keys(), queue_frames=1, max_part_bytes=1, relay=relay), "ticket"
        )
        dialer.dial_relay(Keys().own.public)
        is_refused = dialer.monitor.poll(1000 * TIMEOUT_S)
        dialer.update()
        dialer.close(0.0)
    assert is_refused
    assert dialer.has_failed


def test_answer_about_a_broken_handshake_does_not_reach_the_next_connection():
    """If ZeroMQ dials again by itself, the late answer aborts the process."""
    server, client = sorted((Keys(), Keys()), key=lambda keys: keys.own.public)
    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        zmq.Context() as context,
        context.socket(zmq.REP) as guard,
        context.socket(zmq.DEALER) as neighbour,
    ):
        listener.settimeout(TIMEOUT_S)
        relay = f"tcp://127.0.0.1:{listener.getsockname()[1]}"
        guard.bind("inproc://zeromq.zap.01")
        dialer = Dialer(DialSettings(context, "0", server, queue_frames=1, max_part_bytes=1024, relay=relay))
        try:
            dialer.dial_relay(client.own.public)
            first, _ = listener.accept()
            use_key(neighbour, client.own, server.own.public)
            neighbour.set(zmq.RECONNECT_IVL, -1)
            neighbour.set(zmq.LINGER, 0)
            neighbour.connect(relay)
            second, _ = listener.accept()
            with first, second:
                while not guard.poll(0):
                    for end in select.select([first, second], [], [], 0.01)[0]:
                        (second if end is first else first).sendall(end.recv(4096))
            version, number, *_ = guard.recv_multipart()
            assert not select.select([listener], [], [], 0.4)[0]  # ZeroMQ would dial within 0.2 s
            while not select.select([listener], [], [], 0.01)[0]:
                dialer.update()
            with listener.accept()[0] as new:
                assert new.recv(1) == b"\xff"  # the first byte of a greeting
                guard.send_multipart([version, number, b"200", b"", b"1", b""])
        finally:
            dialer.close(0.0)


def accept_with_ticket(listener):
    """Return the next connection of a dialer, and what it has sent apart from its ticket."""
    connection, _ = listener.accept()
    connection.settimeout(TIMEOUT_S)
    received = b""
    while b"ticket" not in received:
        received += connection.recv(4096)
    return connection, received.replace(b"ticket", b"")


def test_closing_ends_a_second_handshake_although_the_guard_is_busy():
    """ZeroMQ would continue it until the guard has noticed the closing, and abort at its next question."""
    server, client = sorted((Keys(), Keys()), key=lambda keys: keys.own.public)
    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        zmq.Context() as context,
        context.socket(zmq.REP) as guard,
        context.socket(zmq.DEALER) as neighbour,
    ):
        listener.settimeout(TIMEOUT_S)
        relay = f"tcp://127.0.0.1:{listener.getsockname()[1]}"
        guard.bind("inproc://zeromq.zap.01")
        settings = DialSettings(context, "0", server, queue_frames=1, max_part_bytes=1024, relay=relay)
        dialer = Dialer(settings, "ticket")
        try:
            dialer.dial_relay(client.own.public)
            own, signature = accept_with_ticket(listener)
            use_key(neighbour, client.own, server.own.public)
            neighbour.set(zmq.RECONNECT_IVL, -1)
            neighbour.set(zmq.LINGER, 0)
            neighbour.connect(relay)
            other, _ = listener.accept()
            with own, other:
                other.sendall(signature)
                while not dialer.connection:
                    for end in select.select([own, other], [], [], 0.01)[0]:
                        (other if end is own else own).sendall(end.recv(4096))
                    if guard.poll(0):
                        version, number, *_ = guard.recv_multipart()
                        guard.send_multipart([version, number, b"200", b"", b"1", b""])
                    dialer.update()
            again, _ = accept_with_ticket(listener)
        finally:
            dialer.close(0.0)
        with again:
            while again.recv(4096):
                pass
