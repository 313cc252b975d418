"""Decoding small frames together after the last one has the bits and the counts of decoding each at once."""

import numpy as np
import pytest

from node.aggregation.gossip import digital
from node.radio.link_layer import LinkLayer
from tests.support.rehearsal import experiment_of, rehearse

LOSSY = {"snr": "given", "snr_db": 10.5, "fading": "none"}
CASES = {
    "float32": {},
    "accepted bit errors": {"radio": LOSSY | {"snr_db": 12.0, "bad_packets": "accept"}},
    "diverged": {"training": {"learning_rate": 1e20}},
    "two bits": {"codec": {"kind": "rotated", "packet_bytes": 80}},
}


@pytest.mark.parametrize("case", CASES)
def test_postponing_changes_no_bit(monkeypatch, case):
    experiment = experiment_of(**{"rounds": 5, "model": {"hidden": [50]}, "radio": LOSSY} | CASES[case])
    sizes = []
    decode = LinkLayer.decode_postponed

    def count_and_decode(link):
        sizes.append(len(link.postponed))
        decode(link)

    monkeypatch.setattr(LinkLayer, "decode_postponed", count_and_decode)
    run = rehearse(experiment)
    assert max(sizes) > 1
    sizes.clear()
    monkeypatch.setattr(digital, "MAX_POSTPONED_VALUES", 0)
    expected = rehearse(experiment)
    assert not sizes
    np.testing.assert_equal(run.parameters, expected.parameters)
    assert repr(run.ledgers()) == repr(expected.ledgers())  # a diverged model has the loss NaN
