"""Trees, rings, servers and the final average, with a fault between two buckets."""

import numpy as np
import pytest

from node.aggregation.allreduce.scheduled import Scheduled
from node.aggregation.server.role import Role
from node.peers.neighbours import Peers
from protocol.wire.frame import Kind
from tests.simulation.invariants import finishers
from tests.simulation.kernel import running
from tests.simulation.plan import Fault, Plan
from tests.simulation.runner import simulate

SIZE, REACHED = 128, 5
"""Values in a bucket, and buckets that the victim sends."""
BEFORE, AFTER = slice(SIZE * REACHED), slice(SIZE * REACHED, None)
KILL = {"kind": "kill", "round": 0, "delay_s": 1.2}


def plan(fault, **settings):
    tiny = {"devices": 4, "rounds": 1, "transport": {"bucket_bytes": 512}, "data": {"num_features": 400}}
    return Plan("local", (fault,), tiny | {"graph": {"kind": "complete"}} | settings)


@pytest.fixture
def stall(monkeypatch):
    """Return a function that holds a device before one of its buckets, where the plan's fault strikes."""

    def install(victim, kind=Kind.PARAMETERS, bucket=REACHED):
        def send(peers, devices, header, outgoing):
            if (
                (peers.device, header.kind, header.bucket) == (victim, kind, bucket)
                and header.payload_bytes
                and not stalled
            ):
                stalled.append(victim)
                running.thread.compute(1.5)
            return original(peers, devices, header, outgoing)

        monkeypatch.setattr(Peers, "_send", send)

    original, stalled = Peers._send, []
    yield install
    assert stalled


@pytest.fixture
def trained(monkeypatch):
    """Record the model of each device before its first exchange."""
    models = {}
    for kind in (Role, Scheduled):

        def average(aggregator, x, *arguments, original=kind.average, **options):
            models.setdefault(aggregator._peers.device, x.numpy().copy())
            return original(aggregator, x, *arguments, **options)

        monkeypatch.setattr(kind, "average", average)
    return models


def mean(models, devices):
    return np.mean([models[device] for device in devices], axis=0)


def assert_close(x, expected):
    np.testing.assert_allclose(x, expected, atol=1e-7, rtol=1e-5)


@pytest.mark.parametrize("victim", [0, 3])
def test_a_broken_tree_keeps_its_means_and_gossips_the_rest(victim, stall, trained):
    stall(victim)
    with simulate(plan(Fault(target=victim, **KILL), aggregation={"kind": "tree", "chunks": 1})) as fleet:
        lives = finishers(fleet)
        assert len(lives) == 3
        for device, life in lives.items():
            assert_close(life.model[BEFORE], mean(trained, range(4))[BEFORE])
            assert_close(life.model[AFTER], mean(trained, [*lives, device])[AFTER])


def test_a_client_that_dies_counts_in_the_buckets_that_it_has_sent(stall, trained):
    stall(2)
    with simulate(plan(Fault(target=2, **KILL), aggregation={"kind": "server"})) as fleet:
        lives = finishers(fleet)
        assert len(lives) == 3
        for life in lives.values():
            assert_close(life.model[BEFORE], mean(trained, range(4))[BEFORE])
            assert_close(life.model[AFTER], mean(trained, lives)[AFTER])


@pytest.mark.parametrize("victim", [0, 2])
def test_the_survivors_of_a_final_average_have_the_same_model(victim, stall):
    stall(victim, Kind.NOTICE)
    settings = {"aggregation": {"final_average": True}, "graph": {"kind": "ring"}}
    with simulate(plan(Fault(target=victim, **KILL), **settings)) as fleet:
        lives = finishers(fleet)
        assert len(lives) == 3
        assert len({life.model.tobytes() for life in lives.values()}) == 1


@pytest.mark.parametrize(
    ("aggregation", "fault"),
    [
        ({"kind": "server"}, Fault("pause", 2, 0, lasts_s=3, delay_s=1.2)),
        ({"kind": "server"}, Fault(target=0, **KILL)),
        ({"kind": "ring", "epoch_rounds": 2}, Fault(target=1, **KILL)),
    ],
    ids=["paused client", "restarted server", "ring"],
)
def test_later_rounds_end_with_one_model(aggregation, fault, stall):
    stall(fault.target, bucket=2)
    with simulate(plan(fault, rounds=10, aggregation=aggregation, runtime={"restarts": 1})) as fleet:
        lives = finishers(fleet)
        assert len(lives) == 4
        assert len({life.model.tobytes() for life in lives.values()}) == 1
