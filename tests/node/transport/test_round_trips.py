"""Watching the connection to a neighbour on another host never holds frames back."""

import numpy as np
import pytest
import zmq

from node.transport.payloads import SendBuffer
from node.transport.zmq import ZmqTransport
from tests.support.tunnel import TIMEOUT_S, open_tunnel


@pytest.mark.parametrize("has_ended", [False, True])
def test_frame_arrives_after_lost_connections(monkeypatch, has_ended):
    """The events of these connections stay unread: a device trains, or has sent its last frame."""
    monkeypatch.setattr("node.transport.zmq.is_local", lambda host: False)
    with (
        zmq.Context() as context,
        open_tunnel(context) as tunnel,
        context.socket(zmq.ROUTER) as neighbour,
        ZmqTransport.open(context, "tcp://127.0.0.1:*", name="0", frame_bytes=100, queue_bytes=1000) as zero,
    ):
        zero.connect(1, tunnel.url)
        assert zero.send(1, b"last", SendBuffer(np.zeros(8, dtype=np.uint8)))
        if has_ended:
            zero.flush(TIMEOUT_S)
        tunnel.hang_up(10 if has_ended else 1100)  # a plain monitor holds the events of 1,000
        tunnel.lead_to(neighbour)
        assert neighbour.poll(1000 * TIMEOUT_S)
        assert neighbour.recv_multipart()[:2] == [b"0", b"last"]


def test_invalid_address_leaves_no_socket_open():
    with zmq.Context() as context:
        with (
            pytest.raises(zmq.ZMQError),
            ZmqTransport.open(context, "tcp://127.0.0.1:*", name="0", frame_bytes=1, queue_bytes=1) as zero,
        ):
            zero.connect(1, "tcp://no host:5555")
        assert all(socket.closed for socket in context._sockets)
