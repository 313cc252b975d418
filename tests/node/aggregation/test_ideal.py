"""The direct link, against the link layer that it leaves out."""

import weakref
from random import Random

import numpy as np
import pytest

from protocol.experiment.sections.radio import Radio
from protocol.link.buckets import needs_link_layer
from tests.support import ROOT, rehearsal
from tests.support.devices import EPOCH, Device, complete, experiment_of, frame_from, use_link_layer
from tests.support.ether import Script
from tests.support.rehearsal import rehearse
from tests.support.server_runs import quadratic

PARTS = ROOT / "tests/support/custom_methods.py"
PAIRS, IDEAL = {"kind": "random_pairs"}, Radio(kind="ideal")


def both_ways(monkeypatch, run):
    short = run()
    use_link_layer(monkeypatch)
    return short, run()


def frames(run):
    return {
        device: sorted((to, header._replace(run=0), bytes(payload)) for to, header, payload in said)
        for device, said in run.said.items()
    }


@pytest.mark.parametrize(
    ("aggregation", "sections"),
    [
        ({}, {}),
        ({}, {"graph": PAIRS}),
        ({"gossip_steps": 2, "step": 0.7}, {"graph": PAIRS | {"sleep_share": 0.3}}),
        ({}, {"graph": PAIRS, "codec": {"kind": "int8"}}),
        ({}, {"graph": {"kind": "exponential"}}),
        ({"rule": "median"}, {}),
        ({"method": f"{PARTS}:Sometimes"}, {}),
        ({"method": f"{PARTS}:Sometimes", "options": {"each": True}}, {"graph": PAIRS}),
        ({"method": f"{PARTS}:Addressed", "options": {"upwards": True}}, {"graph": PAIRS}),
    ],
)
@pytest.mark.usefixtures("few_sampled_rounds")
def test_runs_have_the_bits_frames_and_reports_of_the_link_layer(aggregation, sections, monkeypatch):
    speeds = {"cpu_hz": [1e9, 2e8, 5e8, 3e9, 1e9]}
    experiment = quadratic(devices=5, aggregation={"kind": "gossip"} | aggregation, device=speeds, **sections)
    assert not needs_link_layer(experiment)
    short, full = both_ways(monkeypatch, lambda: rehearse(experiment))
    np.testing.assert_equal(short.parameters, full.parameters)
    assert short.ledgers() == full.ledgers()
    assert frames(short) == frames(full)


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("kind", ["gossip", "tree", "ring", "server"])
def test_each_algorithm_has_the_same_results_on_both_links(kind, seed, monkeypatch):
    draw = Random(f"{kind} {seed}").choice  # noqa: S311
    speeds = [draw([1e7, 1e9]) for _ in range(draw([2, 3, 5]))]
    experiment = rehearsal.experiment_of(
        devices=len(speeds),
        rounds=2,
        device={"cpu_hz": speeds},
        model={"hidden": [draw([4, 30])]},
        radio={"kind": "ideal"},
        codec={"kind": draw(["float32", "float16", "int8"])},
        aggregation={"kind": kind, "step": draw([1, 0.7])},
        transport={"bucket_bytes": [128, 2**23][seed % 2]},
    )

    def results():
        run = rehearse(experiment, seed=seed)
        reports = [one.model_dump(exclude={"bytes_sent"}) for some in run.ledgers().values() for one in some]
        return run.parameters, reports

    np.testing.assert_equal(*both_ways(monkeypatch, results))


def test_diverged_restarted_and_silent_neighbours_count_as_in_the_link_layer(monkeypatch):
    experiment = experiment_of(IDEAL)

    def run():
        diverged = frame_from(experiment, 1)
        diverged.payload[:4].view("<f4")[0] = np.nan
        restarted = frame_from(experiment, 2, correction_epoch=EPOCH - 1, air_s=2.0)
        ahead = frame_from(experiment, 3, round_=1)
        device = Device(experiment, complete(4), 0, Script(restarted, ahead, diverged))
        return device.live([0]), device.peers.dropped()

    (short, dropped), (full, expected) = both_ways(monkeypatch, run)
    np.testing.assert_equal(short.x, full.x)
    assert (short.links, short.cost, dropped) == (full.links, full.cost, expected)
    assert (short.links[0][1].packets_not_finite, len(dropped), short.links[0][3].missing) == (1, 1, "wall")


def test_payload_is_released_before_the_next_local_steps():
    experiment = experiment_of(IDEAL, devices=2)
    frame = frame_from(experiment, 1)
    payload, device = weakref.ref(frame.payload), Device(experiment, complete(2), 0, Script(frame))
    del frame
    assert payload() is not None
    device.live([0])
    assert payload() is None
