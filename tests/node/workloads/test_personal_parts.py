"""What a personal model keeps, and on which test rows it is scored."""

import numpy as np
import pytest
import torch
from torch import nn

from node.workloads.data.scored_rows import dealt_rows
from node.workloads.models.build import build
from protocol.errors import BadInput
from protocol.experiment.sections.learning import Model
from tests.support.rehearsal import with_settings


@pytest.mark.parametrize("seed", range(20))
def test_each_test_row_has_one_owner_and_each_device_its_quota(seed):
    rng = np.random.default_rng(seed)
    train, test = rng.integers(5, size=300), rng.integers(6, size=rng.integers(1, 400))
    order = np.argsort(train + rng.normal(size=300))
    parts = np.split(order, np.sort(rng.integers(300, size=rng.integers(1, 12))))
    owners = dealt_rows(train, parts, test, seed)
    assert sorted(np.concatenate(owners.rows)) == list(range(len(test)))
    held = np.array([np.bincount(train[part], minlength=6) for part in parts])
    held[:, 5] = list(map(len, parts))  # nobody trains on this class
    quotas = held / held.sum(axis=0) * np.bincount(test, minlength=6)
    dealt = np.array([np.bincount(test[rows], minlength=6) for rows in owners.rows])
    assert (abs(dealt - quotas) < 1).all()


class HeadFirst(nn.Module):
    """Its layers are declared in another order than they are called, and one is never called."""

    def __init__(self, num_classes):
        super().__init__()
        self.head = nn.Linear(6, num_classes)
        self.body = nn.Sequential(nn.Linear(4, 6), nn.BatchNorm1d(6), nn.LayerNorm(6))
        self.scale = nn.RMSNorm(num_classes)
        self.unused = nn.Linear(2, 2)

    def forward(self, x):
        return self.scale(self.head(self.body(x)))


def personal_layers(pattern, shape=(1, 8, 8), **settings):
    model = build(Model(local=(pattern,), **settings), shape, 10, seed=1)
    return {name.rpartition(".")[0] for name in model.roles.personalised}, model.module


def test_layers_are_found_in_a_custom_model():
    custom = {"kind": f"{__name__}:HeadFirst", "shape": (4,)}
    assert personal_layers("<last>", **custom)[0] == {"head"}
    assert personal_layers("<norms>", **custom)[0] == {"body.1", "body.2", "scale"}


class NormedLinear(nn.Linear):
    """A head whose name resembles that of a norm."""


class OtherHeads(nn.Module):
    """Has parameters of its own, and a head that is no plain linear layer."""

    def __init__(self, num_classes, style):
        super().__init__()
        self.offset, self.body = nn.Parameter(torch.zeros(1, 4)), nn.Linear(4, 6)
        self.temperature = nn.Parameter(torch.ones(()))
        self.head = {
            "subclass": NormedLinear(6, num_classes),
            "parametrised": nn.utils.parametrizations.weight_norm(nn.Linear(6, num_classes)),
            "functional": nn.ParameterList([torch.ones(6, num_classes)]),
        }[style]

    def forward(self, x):
        weight = nn.functional.normalize(self.head[0]) if isinstance(self.head, nn.ParameterList) else None
        x = self.body(x + self.offset).relu()
        x = self.head(x) if weight is None else x @ weight
        return x.to(self.offset.dtype) / self.temperature


@pytest.mark.parametrize("style", ["subclass", "parametrised", "functional"])
def test_the_last_layer_is_the_one_whose_parameters_are_used_last(style):
    settings = Model(local=("<last>",), kind=f"{__name__}:OtherHeads", options={"style": style})
    model = build(settings, (4,), 10, seed=1)
    assert model.roles.personalised == {name for name, _ in model.module.head.named_parameters("head")}


@pytest.mark.parametrize("kind", ["mlp", "cnn", "resnet20", "vit"])
def test_layers_are_found_in_built_in_models(kind):
    [last], module = personal_layers("<last>", kind=kind)
    assert module.get_submodule(last).out_features == 10
    norms = {name for name, one in module.named_modules() if isinstance(one, nn.GroupNorm | nn.LayerNorm)}
    assert personal_layers("<norms>", kind=kind)[0] == norms


def test_a_model_without_norms_is_refused():
    with pytest.raises(BadInput, match=r"model\.local = <norms>"):
        personal_layers("<norms>", kind="mlp", norm="none")


@pytest.mark.parametrize(
    ("settings", "is_own"),
    [
        ([], False),
        (["aggregation.kind=none"], False),
        (["model.local=['0']"], True),
        (["model.local=['0']", "data.test_mix=common"], False),
        *(([f"method={name}"], True) for name in ("local", "fedper", "fedbn")),
        (["method=fedper", "data.test_mix=common"], False),
    ],
    ids=str,
)
def test_default_mix(settings, is_own):
    assert with_settings(*settings).has_own_test_mix == is_own
