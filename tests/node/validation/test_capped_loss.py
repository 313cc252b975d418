"""`validation.cap_loss`: a few confident errors do not decide the best round."""

from math import log

import pytest
import torch
from torch import nn

from node.learning.source import InMemory
from node.learning.supervised import Classification, MultiLabel
from node.learning.task import Samples
from node.learning.training import Trainer
from protocol.data.class_weights import balancing_offsets
from protocol.experiment.files.resolve import parse
from tests.support.rehearsal import rehearse


def capped(task, logits, y):
    return task.capped_loss(nn.Identity(), Samples(logits, y)).item()


@pytest.mark.parametrize("num_classes", [2, 1000])
def test_the_cap_grows_with_the_classes(num_classes):
    logits = torch.zeros(3, num_classes)
    logits[0, 1] = 50
    expected = (log(5 * num_classes) + log(num_classes)) / 2
    assert capped(Classification(), logits, torch.tensor([0, 0, -100])) == pytest.approx(expected)


@pytest.mark.parametrize("num_labels", [1, 10])
def test_several_labels_count_as_their_combinations(num_labels):
    logits = torch.tensor([[-50.0], [0.0]]).expand(2, num_labels)
    expected = (log(5 * 2**num_labels) + log(2**num_labels)) / 2 / num_labels
    assert capped(MultiLabel(), logits, torch.ones(2, num_labels)) == pytest.approx(expected)


def test_a_rare_class_has_a_higher_cap():
    task = Classification()
    task.decision_offsets = balancing_offsets([9900, 100])
    assert capped(task, torch.tensor([[50.0, 0]]), torch.tensor([1])) == pytest.approx(log(5 * 100))
    assert capped(task, torch.tensor([[0, 50.0]]), torch.tensor([0])) == pytest.approx(log(5 * 2))


@pytest.mark.parametrize("weights", [None, torch.tensor([1.0, 2.0, 4.0])])
@pytest.mark.parametrize(
    "y",
    [torch.tensor([[0, 1], [2, -100]]), torch.arange(12.0).view(2, 3, 2).softmax(1)],
    ids=["tokens", "probabilities"],
)
def test_below_the_cap_it_is_the_loss(y, weights):
    task = Classification()
    task.class_weights = weights
    logits = torch.rand(2, 3, 2)
    assert capped(task, logits, y) == pytest.approx(task.loss(nn.Identity(), Samples(logits, y)).item())


@pytest.mark.parametrize(("cap_loss", "is_trained"), [(False, False), (True, True)])
def test_one_confident_error_does_not_keep_the_initial_model(monkeypatch, cap_loss, is_trained):
    real = Trainer.validate

    def with_outlier(trainer):
        """Validate on the training rows, of which the first is inverted and amplified."""
        x, y = trainer._train.whole()
        trainer._validation = InMemory(torch.cat([-1000 * x[:1], x[1:]]), y)
        return real(trainer)

    monkeypatch.setattr(Trainer, "validate", with_outlier)
    settings = {
        "devices": 2,
        "rounds": 3,
        "data": {"kind": "digits", "max_samples": 90, "max_test_samples": 20},
        "model": {"kind": "mlp", "hidden": []},
        "training": {"optimiser": "adamw", "learning_rate": 0.1},
        "validation": {"fraction": 0.3, "cap_loss": cap_loss},
    }
    run = rehearse(parse(settings, source=""))
    assert {done.best_round > 0 for done in run.done.values()} == {is_trained}
