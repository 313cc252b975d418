"""A connection that is replaced within the timeout loses no bucket."""

import pytest

from node.peers.inbox import SyncInbox
from tests.simulation.drawing import with_buckets
from tests.simulation.invariants import finishers
from tests.simulation.plan import Fault, Plan
from tests.simulation.runner import simulate


@pytest.mark.parametrize(("kind", "devices"), [("gossip", 2), ("ring", 5)])
def test_the_buckets_in_flight_are_sent_again(kind, devices, monkeypatch):
    take, taken = SyncInbox.take, []

    def take_and_observe(inbox, *arguments, **key):
        frame = take(inbox, *arguments, **key)
        taken.append((inbox.round, key["part"], frame is not None))
        return frame

    monkeypatch.setattr(SyncInbox, "take", take_and_observe)
    settings = {
        "devices": devices,
        "rounds": 2,
        "graph": {"kind": "ring" if kind == "ring" else "complete"},
        "aggregation": {"kind": kind},
        "runtime": {"liveness_wall_s": 24},
    }
    outage = Fault("partition", 0, 1, lasts_s=14, delay_s=0.2, others=(1,))
    with simulate(with_buckets(Plan("sites", (outage,), settings))) as fleet:
        assert len(finishers(fleet)) == devices
    undisturbed, disturbed = (sorted(one[1:] for one in taken if one[0] == round_) for round_ in (0, 1))
    assert disturbed == undisturbed != []
