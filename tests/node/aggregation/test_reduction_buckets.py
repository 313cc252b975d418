"""Trees, rings, servers and the exact average in buckets, against whole frames."""

from collections import Counter

import numpy as np
import pytest

from node.peers.inbox import Sender
from protocol.wire.frame import Kind
from tests.support.devices import use_link_layer
from tests.support.rehearsal import NUM_VALUES, experiment_of, rehearse

TREE, RING, SERVER = {"kind": "tree", "chunks": 2}, {"kind": "ring"}, {"kind": "server"}
WIDE = {"model": {"hidden": [24]}}
CASES = {
    "diloco": {"aggregation": TREE | {"correction": "outer", "outer_nesterov": True}},
    "damped tree": {"aggregation": TREE | {"step": 0.7}, "codec": {"kind": "int8"}},
    "ring": {"aggregation": RING, "codec": {"kind": "fp8"}},
    "fedadam": {"aggregation": SERVER | {"correction": "outer", "outer_adam": True, "participation": 0.6}},
    "scaffold": {
        "aggregation": SERVER | {"correction": "scaffold", "participation": 0.6},
        "codec": {"kind": "int8"},
    },
    "median": {"aggregation": SERVER | {"rule": "median"}, "codec": {"kind": "float16"}},
    "tiers": {"aggregation": SERVER | {"clusters": 2, "cluster_rounds": 2}, "graph": {"kind": "star"}},
    "final average": {"aggregation": {"final_average": True}, "radio": {"kind": "digital"}},
}


def ideal(bucket_bytes=2**23, **sections):
    usual = {"devices": 5, "rounds": 2, "radio": {"kind": "ideal"}}
    return experiment_of(**usual | sections, transport={"bucket_bytes": bucket_bytes})


def results(run):
    reports = [one.model_dump(exclude={"bytes_sent"}) for some in run.ledgers().values() for one in some]
    return reports, {name: x.tobytes() for name, x in run.parameters.items()}


def in_whole_frames(experiment):
    with pytest.MonkeyPatch.context() as patch:
        use_link_layer(patch)
        return rehearse(experiment)


@pytest.mark.parametrize("name", CASES)
def test_buckets_change_no_model_and_no_report(name):
    run = rehearse(ideal(64, **WIDE | CASES[name]))
    assert any(header.bucket for _, header, _ in run.said[1])
    assert results(run) == results(in_whole_frames(ideal(**WIDE | CASES[name])))


def test_a_server_leaves_out_only_the_packets_that_are_not_finite(monkeypatch):
    def spoil(learner, round_):
        round_.update[20 * learner.device] = np.nan
        return round_.update

    monkeypatch.setattr("node.aggregation.server.roles._update", spoil)
    run, whole = (rehearse(ideal(size, devices=3, rounds=1, aggregation=SERVER)) for size in (192, 2**23))
    assert [link.packets_not_finite for link in run.reports[0][0].links.values()] == [1, 1]
    assert results(run) == results(whole)


def test_a_small_model_crosses_a_tree_in_one_frame():
    run = rehearse(experiment := ideal(aggregation={"kind": "tree"}))
    frames = Counter((to, header.round) for to, header, _ in run.said[1] if header.kind is Kind.PARAMETERS)
    assert set(frames.values()) == {1}
    assert results(run) == results(in_whole_frames(experiment))


def on_hosts(monkeypatch, hosts):
    """Put the devices on these hosts, in the order in which they get ready."""
    monkeypatch.setattr("node.lifecycle.connecting.network_namespace", iter(hosts).__next__)


def chunks_sent(run):
    frames = [header for said in run.said.values() for _, header, _ in said]
    return {(header.part - 1) // 2 for header in frames if header.kind is Kind.PARAMETERS}


@pytest.mark.parametrize(("hidden", "num_chunks"), [(24, 1), (400, 8)])
def test_between_hosts_only_a_tiny_model_is_one_chunk(hidden, num_chunks, monkeypatch):
    experiment = ideal(aggregation={"kind": "tree", "epoch_rounds": 1}, model={"hidden": [hidden]})
    on_one_host = rehearse(experiment)
    on_hosts(monkeypatch, "aaaab")
    run = rehearse(experiment)
    assert (len(chunks_sent(on_one_host)), len(chunks_sent(run))) == (1, num_chunks)
    assert results(run) == results(on_one_host)


def test_chunks_of_a_small_model_do_not_wait_for_earlier_ones_to_come_back(monkeypatch):
    on_hosts(monkeypatch, "ab")
    experiment = ideal(devices=2, rounds=1, aggregation={"kind": "tree"}, model={"hidden": [400]})
    run = rehearse(experiment, lets_through=lambda sender, to, header: header.part % 2 == 1)
    [leaf] = [device for device, start in run.starts.items() if start.schedule.place.parent is not None]
    assert {header.part for _, header, _ in run.said[leaf]} >= set(range(1, 17, 2))


@pytest.mark.parametrize(("before", "after", "num_chunks"), [("aaa", "aab", 8), ("aab", "aaa", 1)])
def test_a_resumed_tree_is_cut_for_its_new_hosts(before, after, num_chunks, monkeypatch):
    experiment = ideal(devices=3, rounds=3, aggregation={"kind": "tree"}, model={"hidden": [400]})
    on_hosts(monkeypatch, before + after)
    whole = rehearse(experiment, checkpoint_every=1)
    resumed = rehearse(experiment, resumes=(whole, 1))
    assert len(chunks_sent(resumed)) == num_chunks
    assert results(resumed)[1] == results(whole)[1]


@pytest.mark.parametrize(("aggregation", "devices"), [(TREE, 4), (SERVER, 3), (SERVER, 9)])
def test_few_buckets_wait_at_a_device(aggregation, devices, monkeypatch):
    keep, waiting_bytes = Sender.keep, []

    def measure(sender, frame, **options):
        keep(sender, frame, **options)
        if frame.header.sender:
            waiting_bytes.append(sum(len(one.payload) for one in sender.frames.values()))

    monkeypatch.setattr(Sender, "keep", measure)
    monkeypatch.setattr("node.aggregation.server.phases.MIN_UPLINK_BYTES", 64)
    rehearse(ideal(512, devices=devices, rounds=1, aggregation=aggregation, model={"hidden": [100]}))
    assert max(waiting_bytes) <= (4 * 520 if aggregation is TREE else 2 * 512 / (devices - 1))


def test_a_lost_bucket_of_an_update_costs_only_its_packets():
    def without(*buckets):
        def lets_through(sender, to, header):
            return (sender, header.kind, header.part) != (
                2,
                Kind.PARAMETERS,
                0,
            ) or header.bucket not in buckets

        return rehearse(ideal(64, devices=3, rounds=1, aggregation=SERVER), lets_through=lets_through)

    whole, run, silent = without(), without(1), without(0, 1, 2, 3)
    assert [link.packets_lost for link in run.reports[0][0].links.values()] == [0, 1]
    for name, x in run.parameters.items():
        is_lost = (np.arange(NUM_VALUES) - 4) // 16 == 1  # a file has the four biases first
        np.testing.assert_equal(
            x, np.where(is_lost, silent.parameters[min(run.parameters)], whole.parameters[name])
        )


def test_a_client_reports_a_model_of_which_no_bucket_has_arrived():
    def lets_through(sender, receiver, header):
        return (sender, receiver, header.round, header.part) != (0, 1, 0, 0) or header.bucket > 1

    run = rehearse(ideal(64, devices=3, aggregation=SERVER), lets_through=lets_through)
    assert run.reports[1][0].links[0].missing == "wall"
