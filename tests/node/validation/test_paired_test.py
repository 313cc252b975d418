"""The choice of a personal model: its false choices and its power, by Monte Carlo."""

import numpy as np
import pytest
import torch

from node.learning.source import InMemory, Share
from node.validation.scores import VerdictScores
from protocol.experiment.sections.learning import TaskSection

TRIALS = 1000


def chosen_share(draw, num_rows, groups=None):
    """Return how often the second of two drawn error vectors, the personal model's, is chosen."""
    samples = InMemory(torch.zeros(num_rows, 1), torch.zeros(num_rows))
    scores = VerdictScores(Share(samples, samples), TaskSection(kind="regression"), samples, groups)
    rng = np.random.default_rng(0)
    pairs = (torch.from_numpy(draw(rng).astype(float)) for _ in range(TRIALS))
    return np.mean([scores.choose({"common": one, "alone": other}) == "alone" for one, other in pairs])


def squared(num_rows, bias=0.0):
    return lambda rng: (rng.normal(size=(2, num_rows)) + np.array([[bias], [0]])) ** 2


def wrong(num_rows, common, personal):
    return lambda rng: rng.random((2, num_rows)) < np.array([[common], [personal]])


@pytest.mark.parametrize("num_rows", [1, 2, 5, 30, 200])
def test_an_equal_model_is_seldom_chosen(num_rows):
    """The level is 2.3 %, and 1,000 trials have a standard error of 0.5 %."""
    assert chosen_share(squared(num_rows), num_rows) < 0.04
    assert chosen_share(wrong(num_rows, 0.2, 0.2), num_rows) < 0.04


@pytest.mark.parametrize(("num_groups", "limit"), [(1, 0.1), (2, 0.04), (5, 0.04), (12, 0.04)])
def test_luck_with_a_few_persons_is_no_evidence(num_groups, limit):
    """Each model has a bias for each person that is as large as its noise."""
    groups = np.repeat(np.arange(num_groups), 100)

    def draw(rng):
        return (rng.normal(size=(2, num_groups))[:, groups] + rng.normal(size=(2, len(groups)))) ** 2

    assert chosen_share(draw, len(groups), groups) < limit
    assert chosen_share(draw, len(groups), np.arange(len(groups))) > 0.25  # if rows counted as independent


def test_neighbours_in_a_log_do_not_count_as_independent():
    def draw(rng):
        return np.repeat(rng.normal(size=(2, 60)), 10, axis=1) ** 2

    assert chosen_share(draw, 600) < 0.04
    assert chosen_share(draw, 600, np.arange(600)) > 0.15


@pytest.mark.parametrize(
    ("draw", "num_rows", "groups", "power"),
    [
        (squared(4, bias=9), 4, None, 0.9),
        (squared(10, bias=3), 10, None, 0.9),
        (squared(100, bias=1), 100, None, 0.85),
        (squared(30, bias=9), 30, np.zeros(30, int), 0.99),
        (squared(100, bias=1.5), 100, np.arange(100) // 10, 0.95),
        (wrong(20, 0.6, 0.1), 20, None, 0.85),
        (wrong(300, 0.2, 0.1), 300, None, 0.85),
    ],
)
def test_a_better_model_is_found(draw, num_rows, groups, power):
    assert chosen_share(draw, num_rows, groups) > power


def test_the_best_of_the_clearly_better_models_is_chosen():
    samples = InMemory(torch.zeros(30, 1), torch.zeros(30))
    scores = VerdictScores(Share(samples, samples), TaskSection(kind="regression"), samples)

    def choice(*errors):
        names = ("common", "fine-tuned", "alone")
        return scores.choose(
            {name: torch.full((30,), one).double() for name, one in zip(names, errors, strict=True)}
        )

    assert [choice(9.0, 2.0, 1.0), choice(9.0, 1.0, 1.0), choice(9.0, 8.9, np.nan)] == [
        "alone",
        "fine-tuned",
        "common",
    ]


def chosen_by_probabilities(num_rows, true_logits, models):
    """Return how often the second of two models is chosen; `models` derives their logits from true ones."""
    rng = np.random.default_rng(0)
    chosen = []
    for _ in range(TRIALS // 4):
        true = torch.from_numpy(rng.normal(*true_logits, num_rows))
        labels = (torch.from_numpy(rng.random(num_rows)) < true.sigmoid()).long()
        samples = InMemory(torch.stack(models(true, torch.from_numpy(rng.normal(size=num_rows))), 1), labels)
        scores = VerdictScores(Share(samples, samples), TaskSection(), samples)
        modules = {"common": LogitInColumn(0), "alone": LogitInColumn(1)}
        errors = {name: scores.errors_of(one) for name, one in modules.items()}
        brier = {name: scores.brier_scores(one) for name, one in modules.items()}
        chosen.append(scores.choose(errors, brier) == "alone")
    return np.mean(chosen)


class LogitInColumn(torch.nn.Module):
    """A classifier of two classes that reads its logit from a column of the samples."""

    def __init__(self, column):
        super().__init__()
        self.column = column

    def forward(self, x):
        return torch.stack([torch.zeros_like(x[:, 0]), x[:, self.column]], 1)


@pytest.mark.parametrize(
    ("true_logits", "models"),
    [
        pytest.param((0, 2), lambda z, noise: (z + noise, z - noise), id="equal"),
        pytest.param((4, 0.5), lambda z, _: (z, 3 * z), id="overconfident"),
        pytest.param((-5, 1), lambda z, _: (z, z - 9), id="ignores a rare class"),
    ],
)
def test_probabilities_that_are_no_better_are_seldom_chosen(true_logits, models):
    assert chosen_by_probabilities(60, true_logits, models) < 0.06


def test_better_probabilities_are_found_although_the_labels_agree():
    assert chosen_by_probabilities(300, (-5, 1), lambda z, _: (z + 3, z)) > 0.9
