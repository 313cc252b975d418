"""A small model crosses a tree in one chunk on one host, and in several between hosts."""

import pytest

from node.aggregation.allreduce.allreduce import Allreduce
from tests.simulation.invariants import finishers
from tests.simulation.plan import Fault, Plan
from tests.simulation.runner import simulate

SETTINGS = {
    "devices": 3,
    "rounds": 3,
    "graph": {"kind": "complete"},
    "radio": {"kind": "ideal"},
    "aggregation": {"kind": "tree", "epoch_rounds": 2},
    "runtime": {"liveness_wall_s": 24},
}


@pytest.fixture
def exchanges(monkeypatch):
    """Record the number of chunks of each exchange, and whether it broke."""
    settle, seen = Allreduce.settle_, []

    def observe(allreduce):
        seen.append((len(allreduce._means), allreduce.broken))
        return settle(allreduce)

    monkeypatch.setattr(Allreduce, "settle_", observe)
    monkeypatch.setattr("protocol.link.buckets.ONE_CHUNK_BYTES_BETWEEN_HOSTS", 0)
    return seen


@pytest.mark.parametrize(("mode", "num_chunks"), [("local", 1), ("sites", 8), ("standalone", 8)])
def test_all_devices_agree_on_the_chunks_in_each_epoch(mode, num_chunks, exchanges):
    with simulate(Plan(mode, (), SETTINGS)) as fleet:
        assert len(finishers(fleet)) == 3
    assert exchanges == 9 * [(num_chunks, False)]


def test_all_chunks_are_sent_again_after_an_outage(exchanges):
    outage = Fault("partition", 0, 1, lasts_s=14, delay_s=0.2, others=(1, 2))
    with simulate(Plan("sites", (outage,), SETTINGS | {"rounds": 2})) as fleet:
        assert len(finishers(fleet)) == 3
    assert exchanges == 6 * [(8, False)]
