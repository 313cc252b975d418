"""The comparison of a site's new model with a constant and with its old model."""

import numpy as np
import pytest
import torch
from scipy.stats import chisquare

from node.learning.scoring import Scorer
from node.site.verdict import Predictions


def classes(true, predicted):
    return Predictions(Scorer(column(true), "classification"), column(predicted))


def column(letters):
    return torch.tensor([[ord(letter)] for letter in letters], dtype=torch.float64)


@pytest.mark.parametrize(
    ("true", "predicted", "has_weights", "is_poor"),
    [
        ("aaaaaaaabb", "aaaaaaaaaa", False, True),
        ("aaaaaaaabb", "aaaaaaaaab", False, False),
        ("aaaaaaaabb", "aaaaabbbbb", False, True),
        ("aaaaaaaabb", "aaaaabbbbb", True, False),
        ("aaaaaaaaaa", "bbbbbbbbbb", False, False),
        ("aaaab", "bbbba", False, False),
    ],
)
def test_a_constant_is_the_baseline_unless_rows_are_few_or_alike(true, predicted, has_weights, is_poor):
    assert classes(true, predicted).is_poor(has_class_weights=has_weights) == is_poor


def test_balanced_classes_give_mcnemars_test():
    rng = np.random.default_rng(0)
    true = np.array(list("ab" * 32))
    verdicts = set()
    for _ in range(60):
        new, old = (rng.random(64) < share for share in (0.5, 0.3))
        lost, won = (new & ~old).sum(), (old & ~new).sum()
        first, second = (classes(true, np.where(is_wrong, "c", true)) for is_wrong in (new, old))
        verdicts.add(verdict := first.is_clearly_worse_than(second))
        assert verdict == (lost > won and chisquare([lost, won]).statistic > 4)
    assert verdicts == {True, False}


def test_a_constant_is_worse_than_a_model_that_finds_a_rare_class():
    true = "a" * 190 + "b" * 10
    constant, old = classes(true, "a" * 200), classes(true, "a" * 170 + "b" * 30)
    assert constant.errors.mean() < old.errors.mean()
    assert constant.is_clearly_worse_than(old)
