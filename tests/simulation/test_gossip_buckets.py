"""Gossip in buckets over ZeroMQ, on one host and between hosts."""

import pytest

from node.aggregation.gossip.digital import DigitalExchange
from protocol.link.buckets import MAX_BUCKETS_IN_FLIGHT
from tests.simulation.drawing import with_buckets
from tests.simulation.invariants import finishers
from tests.simulation.kernel import running
from tests.simulation.plan import Fault, Plan
from tests.simulation.runner import simulate


@pytest.mark.parametrize(
    ("mode", "kind"), [("local", "kill"), ("sites", "power_off"), ("standalone", "kill")]
)
def test_a_device_that_dies_between_two_buckets_stops_no_other(mode, kind, monkeypatch):
    send, end, links = DigitalExchange._pack, DigitalExchange.end, {}

    def send_until_the_fault(exchange, bucket):
        if (exchange._peers.device, exchange._peers.inbox.round, bucket.number) == (0, 1, 3):
            running.thread.compute(10)
        return send(exchange, bucket)

    def end_and_observe(exchange):
        air_s = end(exchange)
        if exchange._peers.inbox.round == 1:
            for device, link in exchange._radio.tally().counters.items():
                links[exchange._peers.device, device] = link.packets_lost, bool(link.missing)
        return air_s

    monkeypatch.setattr(DigitalExchange, "_pack", send_until_the_fault)
    monkeypatch.setattr(DigitalExchange, "end", end_and_observe)
    settings = {"devices": 4, "rounds": 4, "runtime": {"restarts": 0}}
    with simulate(with_buckets(Plan(mode, (Fault(kind, 0, 1, delay_s=0.9),), settings))) as fleet:
        assert finishers(fleet).keys() == {1, 2, 3}
    assert {pair: one for pair, one in links.items() if any(one)} == {(1, 0): (5, True), (3, 0): (5, True)}


def test_links_between_hosts_keep_only_the_buckets_in_flight():
    with simulate(with_buckets(Plan("sites", (), {"devices": 2, "rounds": 2}))) as fleet:
        pool = fleet.truth.lives[0].averager.aggregator._exchange._link._pools[0, 64]
        assert len(pool._buffers) == MAX_BUCKETS_IN_FLIGHT + 1
