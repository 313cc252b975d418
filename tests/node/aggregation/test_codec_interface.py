"""One codec with error feedback serves every algorithm on both links, and resumes from checkpoints."""

from unittest.mock import Mock

import numpy as np
import pytest
import torch

from node.radio.codecs.codec import Codec
from node.radio.create import gossip_codec
from protocol.link.channel import frame_layout
from tests.support.rehearsal import experiment_of, rehearse


class ErrorFeedback(Codec):
    """Adds the rounding error of a bucket to its values in the next round."""

    def __init__(self, peers, radio, _experiment):
        super().__init__(peers, radio)
        self._errors = {}

    def state_dict(self):
        return {"errors": self._errors}

    def load_state_dict(self, state):
        self._errors = dict(state["errors"])

    def encode(self, values, bucket, payload, receiver):
        key = f"{bucket.part} {bucket.values} {receiver}"
        wanted = values + self._errors.get(key, 0)
        super().encode(wanted, bucket, payload, receiver)
        self._errors[key] = wanted - self.as_decoded(wanted, bucket, payload)


LINKS = {
    "direct": {"radio": {"kind": "ideal"}, "transport": {"bucket_bytes": 64}},
    "radio": {"radio": {"kind": "digital", "arq": "selective_repeat"}},
}


@pytest.mark.parametrize("link", LINKS)
@pytest.mark.parametrize("kind", ["gossip", "tree", "ring", "server"])
def test_a_codec_with_state_needs_no_change_of_an_algorithm(kind, link, monkeypatch):
    sections = {"aggregation": {"kind": kind}, "codec": {"kind": "float16"}} | LINKS[link]
    experiment = experiment_of(devices=3, rounds=3, **sections)
    plain = rehearse(experiment)
    monkeypatch.setattr("node.radio.create.value_codec", ErrorFeedback)
    run = rehearse(experiment, checkpoint_every=1)
    difference = max(np.abs(x - plain.parameters[name]).max() for name, x in run.parameters.items())
    assert 0 < difference < 0.01
    np.testing.assert_equal(rehearse(experiment, resumes=(run, 2)).parameters, run.parameters)


def test_the_memories_of_gossip_start_at_all_parameters_before_the_running_statistics():
    experiment = experiment_of(codec={"kind": "rotated", "packet_bytes": 80})
    x = torch.arange(1.0, 301.0)
    peers = Mock(neighbours={})
    codec = gossip_codec(peers, None, experiment, frame_layout(experiment, len(x), 20), x)
    np.testing.assert_equal(codec.sender.copy.memory.ravel()[:280], x[:280].numpy())
