"""Real sockets of a site, whose connections another program answers."""

from concurrent.futures import ThreadPoolExecutor
from threading import Event

import pytest
import zmq

from coordinator.control.server import new_keys
from hearsay import waiting
from node.control.control import Control
from protocol.errors import BadInput
from protocol.host.network.connections import protected
from protocol.wire.messages.base import pack
from protocol.wire.messages.from_coordinator import Refuse
from tests.support.runs import wait_until
from tests.support.tunnel import BAD_GATEWAY, TIMEOUT_S, open_tunnel

TELNET = b"\xff\xfb\x01\xff\xfb\x03login please: " * 9
"""Begins like a greeting of ZeroMQ."""


@pytest.mark.parametrize("text", [BAD_GATEWAY, TELNET], ids=["http", "telnet"])
def test_hello_and_lifeline_reach_the_coordinator_afterwards(text):
    keys, key = new_keys()
    with (
        zmq.Context() as context,
        open_tunnel(context) as tunnel,
        context.socket(zmq.ROUTER) as router,
        protected(router, 2**20, keys),
        Control.open(context, tunnel.url, Event(), key) as control,
        ThreadPoolExecutor(1) as pool,
    ):
        answer = pool.submit(control.join, TIMEOUT_S)
        tunnel.answer(text, 2)
        tunnel.lead_to(router)
        assert router.poll(1000 * TIMEOUT_S)
        router.send_multipart([router.recv_multipart()[0], pack(Refuse(reason="heard"))])
        assert "heard" in str(answer.exception())
        wait_until(lambda: not control.absent, wall_s=TIMEOUT_S)


def test_a_waiting_site_does_not_take_it_for_another_key():
    with zmq.Context() as context, open_tunnel(context) as tunnel, ThreadPoolExecutor(1) as pool:
        pool.submit(tunnel.answer, TELNET, 2)
        with pytest.raises(BadInput, match="connection closed"):
            waiting.wait_for_coordinator(tunnel.url, new_keys()[1], 0)
