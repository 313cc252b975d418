"""Counted operations against closed forms, and the joules that follow from them."""

import pytest
import torch
from torch import nn
from torch.nn.functional import scaled_dot_product_attention

from node.commands.describe import describe
from node.learning.model.flops import count_flops
from protocol.errors import BadInput
from protocol.experiment.cycles import cycles_warnings
from protocol.experiment.experiment import Experiment
from tests.support.rehearsal import experiment_of, rehearse


@pytest.mark.parametrize(
    ("layer", "shape", "products"),
    [
        (nn.Conv2d(8, 8, 3, groups=8), (2, 8, 6, 6), 2 * 8 * 4 * 4 * 9),
        (nn.ConvTranspose1d(4, 6, 3), (2, 4, 5), 2 * 4 * 5 * 6 * 3),
        (
            lambda x: nn.LSTM(3, 5)(x, (torch.zeros(1, 2, 5, requires_grad=True),) * 2)[0],
            (7, 2, 3),
            14 * 20 * 8,
        ),
        (lambda x: scaled_dot_product_attention(x, x, x), (2, 3, 7, 8), 2 * 6 * 7 * 7 * 8),
    ],
    ids=["depthwise", "transposed", "LSTM", "attention"],
)
def test_a_step_has_six_operations_for_each_product(layer, shape, products):
    x = torch.ones(shape, requires_grad=True)
    assert count_flops(lambda: layer(x).sum().backward()) == 6 * products


def test_auto_costs_what_the_model_costs():
    settings = {"devices": 2, "rounds": 1, "model": {"kind": "mlp", "hidden": []}}
    auto = experiment_of(**settings, device={"cycles_per_sample": "auto", "flops_per_cycle": 2})
    flops = 4 * auto.data.num_features * auto.data.num_classes  # the input needs no gradient
    assert describe(auto).flops_per_sample == flops
    by_hand = experiment_of(**settings, device={"cycles_per_sample": flops / 2})
    assert rehearse(auto).ledgers() == rehearse(by_hand).ledgers()


def test_only_a_default_that_is_far_off_gets_a_warning():
    counted = (0, 1e5, 3e5, 1e7, 3e7)
    warned = [bool(cycles_warnings(Experiment(), flops, wants_costs=True)) for flops in counted]
    assert warned == [False, True, False, False, True]
    assert not cycles_warnings(Experiment(device={"cycles_per_sample": 5}), 3e7)


@pytest.mark.parametrize(
    ("settings", "matters"),
    [
        ({}, False),
        ({"radio": {"snr": "none", "packet_loss": 0.2}, "aggregation": {"kind": "server"}}, False),
        ({"budget": {"joules": 1}}, True),
        ({"device": {"cpu_hz": 1e8}}, True),
        ({"radio": {"bandwidth_hz": 1e5}}, True),
        ({"aggregation": {"round_deadline_air_s": 1}}, True),
        ({"aggregation": {"kind": "auto"}}, True),
    ],
)
def test_a_small_model_gets_a_warning_only_if_costs_matter(settings, matters):
    assert bool(cycles_warnings(Experiment(**settings), 1e4)) == matters
    assert cycles_warnings(Experiment(**settings), 3e7)


def own_model(folder, layers, **settings):
    (folder / "m.py").write_text(f"from torch.nn import *\ndef model(): return Sequential({layers})")
    return Experiment(model={"kind": f"{folder}/m.py:model"}, folder=str(folder), **settings)


def test_trial_takes_a_lone_sample_as_training_does(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    experiment = own_model(tmp_path, "Flatten(), Linear(64, 10), BatchNorm1d(10)", training={"batch_size": 1})
    assert describe(experiment).flops_per_sample == 4 * 64 * 10


def test_auto_does_not_make_computing_free(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with pytest.raises(BadInput, match="counts no FLOPs"):
        describe(
            own_model(
                tmp_path, "Flatten(), PReLU(), AdaptiveAvgPool1d(10)", device={"cycles_per_sample": "auto"}
            )
        )


def test_task_draws_the_counted_batch_from_all_samples(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "t.py").write_text(
        "from node.learning.supervised import Classification\n"
        "class Late(Classification):\n"
        "    def batches(self, model, samples, generator):\n"
        "        yield type(samples)(samples.x[[98, 99]], samples.y[[98, 99]])\n"
        "def task(): return Late()"
    )
    experiment = own_model(tmp_path, "Flatten(), Linear(64, 10)", task={"kind": f"{tmp_path}/t.py:task"})
    assert describe(experiment).flops_per_sample == 4 * 64 * 10
