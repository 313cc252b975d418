"""Gossip in buckets, against whole frames."""

import json
from copy import deepcopy

import numpy as np
import pytest
import torch
from torch import nn

import hearsay
from protocol.errors import BadInput
from protocol.experiment.sections.radio import Radio
from protocol.experiment.sections.runtime import Transport
from protocol.link.channel import frame_layout
from tests.support import ROOT, devices
from tests.support.devices import LIVENESS_WALL_S, Device, complete, learned, live_together, path
from tests.support.ether import Ether, Faulty, Gone, Port
from tests.support.rank_rehearsal import assert_same, rehearse_over
from tests.support.rehearsal import experiment_of, rehearse, scripted

PARTS = ROOT / "tests/support/custom_methods.py"
PAIRS, IDEAL = {"kind": "random_pairs"}, {"kind": "ideal"}


def in_buckets(experiment, bucket_bytes=64, *, shares=True):
    return experiment.model_copy(
        update={"transport": Transport(bucket_bytes=bucket_bytes, shared_memory=shares)}
    )


def without_bytes(run):
    return [one.model_dump(exclude={"bytes_sent"}) for reports in run.ledgers().values() for one in reports]


@pytest.mark.parametrize(
    ("aggregation", "sections"),
    [
        ({"correction": "exact_diffusion"}, {}),
        ({"gossip_steps": 2, "step": 0.7}, {"graph": PAIRS | {"sleep_share": 0.3}}),
        ({}, {"graph": PAIRS, "codec": {"kind": "int8", "packet_bytes": 65}}),
        ({}, {"graph": {"kind": "exponential"}, "codec": {"kind": "fp8"}}),
        ({"rule": "median"}, {"codec": {"kind": "float16"}}),
        ({"method": "gradient_tracking"}, {}),
        ({"method": f"{PARTS}:Sometimes"}, {}),
        ({"method": f"{PARTS}:Addressed", "options": {"upwards": True}}, {"graph": PAIRS}),
    ],
)
@pytest.mark.usefixtures("few_sampled_rounds")
def test_runs_have_the_bits_and_reports_of_whole_frames(aggregation, sections):
    sections |= {"model": {"hidden": [16]}, "device": {"cpu_hz": [1e9, 2e8, 5e8, 3e9]}}
    experiment = experiment_of(
        rounds=3, radio=IDEAL, aggregation={"kind": "gossip"} | aggregation, **sections
    )
    whole, found = rehearse(experiment), rehearse(in_buckets(experiment))
    assert max(header.bucket for _, header, _ in found.said[0]) > 2
    np.testing.assert_equal(found.parameters, whole.parameters)
    assert without_bytes(found) == without_bytes(whole)


def normalised():
    return nn.Sequential(nn.Linear(8, 16), nn.BatchNorm1d(16), nn.Linear(16, 3))


def test_a_bfloat16_script_with_running_statistics_keeps_its_bits():
    experiment, first = scripted(local_steps=1, radio=IDEAL, codec={"kind": "int8"}), normalised().bfloat16()

    def script(device):
        model, generator = deepcopy(first), torch.Generator().manual_seed(device)
        optimiser = torch.optim.SGD(model.parameters(), lr=0.1)
        with hearsay.join(model, optimiser) as peer:
            for _ in range(2):
                model(torch.randn(4, 8, generator=generator).bfloat16()).square().mean().backward()
                optimiser.step()
                peer.step()

    whole, found = rehearse(experiment, script=script), rehearse(in_buckets(experiment), script=script)
    assert max(header.bucket for _, header, _ in found.said[0]) > 2
    assert len(found.parameters) == 3
    np.testing.assert_equal(found.parameters, whole.parameters)


def test_ranks_have_the_bits_of_other_transports():
    sections = {"model": {"hidden": [200]}, "aggregation": {"kind": "gossip"}}
    experiment = in_buckets(experiment_of(devices=3, rounds=2, radio=IDEAL, **sections), 2048)
    expected = rehearse(experiment)
    for kind, shares in (("gloo", True), ("gloo", False), ("nccl", True)):
        assert_same(rehearse_over(kind, in_buckets(experiment, 2048, shares=shares)), expected)


@pytest.mark.long
@pytest.mark.processes
def test_over_nccl_the_model_stays_on_the_gpu(commands):
    """Each rank also checks its mean."""
    program = commands.python(
        "import json; from benchmarks.support import large_ranks as it; it.NUM_ROUNDS = 3\n"
        "print(json.dumps(it.run_ranks(it.Case('dpsgd', 'nccl', has_gradients=False), 512)))"
    )
    stdout, stderr = program.communicate(300)
    figures, model_bytes = json.loads(stdout), 4 * 16 * 512**2
    assert figures, stderr
    assert figures["to_host"] + figures["to_gpu"] < model_bytes / 100


def live_with_fault(weights, lets_through):
    """Run one round in buckets of 16 values; the frames of device 0 pass `lets_through`."""
    ether = Ether(len(weights))
    experiment = in_buckets(devices.experiment_of(Radio(kind="ideal"), devices=len(weights)))
    ports = [Faulty(ether, 0, lets_through), *(Port(ether, n) for n in range(1, len(weights)))]
    return live_together(ether, experiment, weights, 1, ports=ports), ether.wall_s


@pytest.mark.parametrize("bucket", [0, 3])
def test_a_missing_bucket_counts_as_lost_packets_and_costs_no_timeout(bucket):
    pasts, wall_s = live_with_fault(complete(2), lambda _, header: header.bucket != bucket)
    expected = (learned(0, 0) + learned(1, 0)) / 2
    np.testing.assert_equal(pasts[0].x[0], expected)
    missing = slice(16 * bucket, 16 * (bucket + 1))
    expected[missing] = learned(1, 0)[missing]
    np.testing.assert_equal(pasts[1].x[0], expected)
    link = pasts[1].links[0][0]
    assert (link.packets_lost, link.attempts, link.missing, wall_s) == (1, 1, "wall", 0)


def test_only_a_device_that_falls_silent_between_two_buckets_is_given_up():
    def until_third(_, header):
        if header.bucket == 3:
            raise Gone
        return True

    pasts, wall_s = live_with_fault(path(5), until_third)
    assert [(n, k) for n in range(1, 5) for k, link in pasts[n].links[0].items() if link.missing] == [(1, 0)]
    assert wall_s < 1.5 * LIVENESS_WALL_S
    x = [learned(n, 0) for n in range(3)]
    x[0][48:] = x[1][48:]
    np.testing.assert_allclose(pasts[1].x[0], sum(x) / 3, atol=1e-6)


@pytest.mark.parametrize("rule", ["weighted_mean", "median"])
def test_packets_that_are_not_finite_are_left_out_as_in_whole_frames(rule):
    def run(experiment):
        ether = Ether(3)
        three = [Device(experiment, complete(3), n, Port(ether, n)) for n in range(3)]
        three[0].x[70] = np.inf
        return ether.run({n: lambda one=one: one.live([0]) for n, one in enumerate(three)})[1]

    experiment = devices.experiment_of(Radio(kind="ideal"), devices=3, rule=rule)
    whole, found = run(experiment), run(in_buckets(experiment, 256))
    np.testing.assert_allclose(found.x, whole.x, atol=1e-6)
    assert found.links == whole.links
    assert found.links[0][0].packets_not_finite == 1


def test_only_whole_frames_end_at_4_gib():
    assert frame_layout(experiment_of(radio=IDEAL, aggregation={"kind": "gossip"}), 2**31).num_values == 2**31
    with pytest.raises(
        BadInput, match=r'must be below 4,294,967,296; use buckets, as with radio.kind = "ideal"'
    ):
        frame_layout(experiment_of(), 2**31)
