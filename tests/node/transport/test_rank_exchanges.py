"""Whole runs in one process, over real gloo links and in the batches of nccl, keep their bits."""

import numpy as np
import pytest

from tests.support.rank_rehearsal import assert_same, rehearse_over
from tests.support.rehearsal import experiment_of, rehearse

LARGE = {"rounds": 3, "model": {"hidden": [96]}, "codec": {"packet_bytes": 256}}
"""A quarter of this model is too large for an envelope."""
ARQ = {"arq": "selective_repeat", "max_attempts": 2, "snr": "given", "snr_db": 16.0, "modulation": "qpsk"}
TREE = {"kind": "tree", "epoch_rounds": 2, "chunks": 4}
SERVER = {"kind": "server", "participation": 0.5}
CASES = {
    "diloco": {"aggregation": TREE | {"correction": "outer"}, "radio": {"kind": "ideal"}},
    "scaffold": {"aggregation": SERVER | {"correction": "scaffold"}, "radio": ARQ},
    "server in buckets": {
        "aggregation": SERVER | {"correction": "scaffold", "final_average": True},
        "radio": {"kind": "ideal"},
        "transport": {"bucket_bytes": 1280},
    },
    "pairs": {"radio": ARQ, "graph": {"kind": "random_pairs"}},
    "new tree": {  # the second report shows that the fades last
        "aggregation": TREE | {"epoch_rounds": 1, "chunks": 2},
        "radio": ARQ | {"doppler_hz": 0, "snr_db": 12.0},
        "graph": {"kind": "complete"},
    },
    "ring": {"aggregation": {"kind": "ring", "epoch_rounds": 2}, "radio": ARQ},
    "analog server": {"aggregation": SERVER, "radio": {"kind": "analog"}},
    "two tiers": {"aggregation": {"kind": "server", "clusters": 2, "cluster_rounds": 2}},
}
QUICK = ("diloco", "scaffold")


@pytest.mark.parametrize(
    "name", [pytest.param(name, marks=[pytest.mark.long] * (name not in QUICK)) for name in CASES]
)
def test_ranks_have_the_bits_of_other_transports(name):
    """The run over nccl resumes from the checkpoints of that over gloo."""
    experiment = experiment_of(**LARGE | CASES[name])
    expected, gloo = rehearse(experiment), rehearse_over("gloo", experiment, checkpoint_every=1)
    assert_same(gloo, expected)
    assert_same(rehearse_over("nccl", experiment, resumes=(gloo, 1)), expected, first_round=1)
    links = [link for reports in expected.reports.values() for one in reports for link in one.links.values()]
    assert any(link.packets_resent for link in links) == (experiment.radio.arq != "none")
    if name == "new tree":
        assert len({schedule.parents for schedule in gloo.scheduled}) > 1


@pytest.mark.long
@pytest.mark.parametrize(
    "aggregation", [{}, {"kind": "server"}, {"staleness_rounds": 1}], ids=["gossip", "server", "asynchronous"]
)
def test_others_continue_when_a_budget_ends(aggregation):
    radio, budget = {"symmetric": False} if "staleness_rounds" in aggregation else ARQ, [9, 0.03, 9, 9]
    sections = {"rounds": 5, "aggregation": aggregation, "radio": radio, "budget": {"joules": budget}}
    experiment = experiment_of(**LARGE | sections)
    expected = rehearse(experiment)
    assert expected.rounds(1) < expected.rounds(0) == 5
    for kind in ("gloo", "nccl"):
        np.testing.assert_equal(rehearse_over(kind, experiment).parameters, expected.parameters)
