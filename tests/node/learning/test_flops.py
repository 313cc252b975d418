"""Counted operations against closed forms, and the joules that follow from them."""

from types import SimpleNamespace

import pytest
import torch
from torch import nn
from torch.nn.functional import scaled_dot_product_attention

from node.commands.describe import describe
from node.learning.model.flops import count_flops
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
@pytest.mark.parametrize("modules", [{}, {"torch._dynamo": torch}], ids=["alone", "beside the compiler"])
def test_a_step_has_six_operations_for_each_product(monkeypatch, modules, layer, shape, products):
    monkeypatch.setattr("node.learning.model.flops.sys", SimpleNamespace(modules=modules))
    x = torch.ones(shape, requires_grad=True)
    assert count_flops(lambda: layer(x).sum().backward()) == 6 * products


def test_auto_costs_what_the_model_costs():
    settings = {"devices": 2, "rounds": 1, "model": {"kind": "mlp", "hidden": []}}
    auto = experiment_of(**settings, device={"cycles_per_sample": "auto", "flops_per_cycle": 2})
    flops = 4 * auto.data.num_features * auto.data.num_classes  # the input needs no gradient
    assert describe(auto).flops_per_sample == flops
    by_hand = experiment_of(**settings, device={"cycles_per_sample": flops / 2})
    assert rehearse(auto).ledgers() == rehearse(by_hand).ledgers()


def own_model(folder, layers, **settings):
    (folder / "m.py").write_text(f"from torch.nn import *\ndef model(): return Sequential({layers})")
    return Experiment(model={"kind": f"{folder}/m.py:model"}, folder=str(folder), **settings)


def test_trial_takes_a_lone_sample_as_training_does(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    experiment = own_model(tmp_path, "Flatten(), Linear(64, 10), BatchNorm1d(10)", training={"batch_size": 1})
    assert describe(experiment).flops_per_sample == 4 * 64 * 10


def test_model_without_counted_operations_costs_six_for_each_parameter(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    experiment = own_model(tmp_path, "Flatten(), PReLU(64), AdaptiveAvgPool1d(10)")
    assert describe(experiment).flops_per_sample == 6 * 64


def test_model_that_cannot_be_counted_costs_six_for_each_parameter(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("node.workloads.trial.count_flops", lambda _: 1 / 0)
    assert describe(own_model(tmp_path, "Flatten(), Linear(64, 10)")).flops_per_sample == 6 * 650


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
