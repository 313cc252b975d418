"""Mixing in pieces has the bits of mixing whole vectors, and needs no vector of its own."""

import numpy as np
import pytest
import torch

from hearsay import join
from node.aggregation import piecewise
from node.aggregation.correction import ExactDiffusion
from node.aggregation.mixing import WeightedSum
from node.host.checkpoint import from_plain_state
from node.radio.buckets import Inbound, cut_frame
from node.radio.phy import FrameFormat
from protocol.wire.codecs.codec import Layout
from tests.support.rank_rehearsal import assert_same
from tests.support.rehearsal import experiment_of, rehearse, scripted

CODEC = {"kind": "rotated", "packet_bytes": 80}
IDEAL = {"rounds": 4, "model": {"hidden": [50]}, "codec": CODEC, "radio": {"kind": "ideal"}}
CORRECTED = {"correction": "exact_diffusion"}
ARQ = {"arq": "selective_repeat", "max_attempts": 2, "snr": "given", "snr_db": 16.0, "modulation": "qpsk"}
LOSSY = {"snr": "given", "snr_db": 10.5, "fading": "none"}
FLOAT32 = {"codec": {"kind": "float32"}, "radio": LOSSY}


def use_pieces(monkeypatch):
    monkeypatch.setattr(piecewise, "MIN_VALUES", 0)
    monkeypatch.setattr(piecewise, "PIECE_VALUES", 128)


@pytest.mark.parametrize(
    "changes",
    [
        {"aggregation": CORRECTED | {"step": 0.7}, "graph": {"kind": "star"}},
        {"aggregation": CORRECTED | {"gossip_steps": 2}},
        {"aggregation": CORRECTED, "radio": ARQ, "rounds": 8},
        {"aggregation": {"correction": "quasi_global"}},
        {"aggregation": CORRECTED | {"step": 0.7}, "radio": LOSSY},
        FLOAT32 | {"aggregation": CORRECTED},
        FLOAT32 | {"radio": LOSSY | {"snr_db": 30.0}},
        FLOAT32 | {"radio": ARQ},
    ],
    ids=str,
)
def test_pieces_change_no_bit(monkeypatch, changes):
    experiment = experiment_of(**IDEAL | changes)
    expected = rehearse(experiment)
    use_pieces(monkeypatch)
    assert_same(rehearse(experiment), expected)


def test_resumed_run_without_losses_needs_neither_sum_nor_copy(monkeypatch):
    experiment = experiment_of(**IDEAL, aggregation=CORRECTED)
    expected = rehearse(experiment, checkpoint_every=2)
    use_pieces(monkeypatch)
    monkeypatch.delattr(WeightedSum, "mix_")
    monkeypatch.setattr(ExactDiffusion, "after", None)
    assert_same(rehearse(experiment, resumes=(expected, 2)), expected, first_round=2)


def test_lost_packets_need_no_sum(monkeypatch):
    use_pieces(monkeypatch)
    monkeypatch.delattr(WeightedSum, "add_")
    reports = rehearse(experiment_of(**IDEAL | FLOAT32)).reports[0]
    assert all(link.packets_lost for report in reports for link in report.links.values())


def test_packets_that_are_not_finite_stay_out():
    layout = Layout("float32", 6, 8, checked=False)
    [bucket] = cut_frame(FrameFormat(0, layout))
    x = torch.zeros(6)
    inbound = Inbound(bucket, 1, x, 0.0, bucket.all_packets, np.empty(0, np.uint8))
    inbound.pieces = [(torch.tensor([2, 2, torch.nan, 2, 2, 2]), None, bucket.all_packets)]
    inbound.not_finite = np.array([False, True, False])
    arrived = piecewise.PiecewiseSum(layout, x)
    arrived.add_received_(inbound, 0.5, inbound.usable)
    arrived.mix_(x, None)
    assert x.tolist() == [1, 1, 0, 0, 1, 1]


def test_script_keeps_no_copy_of_the_start_of_a_round():
    starts = []

    def script(_):
        with join(model := torch.nn.Linear(2, 2)) as peer:
            starts.append(from_plain_state(peer.state_dict(), model.weight.device)["start"])

    rehearse(scripted(codec=CODEC), script=script)
    assert starts == [None] * 3
