"""The scores of a verdict against scikit-learn, and its test against Monte Carlo."""

from collections import Counter

import pytest
import torch
from sklearn import metrics

from node.learning.source import InMemory, Share
from node.validation.scores import VerdictScores
from protocol.experiment.sections.learning import TaskSection
from protocol.wire.messages.validation import POOR, SiteVerdict

X = torch.randn(200, 3, generator=torch.Generator().manual_seed(0))
Y = X + X.flip(0) + torch.tensor([1.0, -1, 0.5])


@pytest.mark.parametrize(
    ("task", "decide", "name", "oracle"),
    [
        ({}, lambda y: y.argmax(1), "accuracy", metrics.accuracy_score),
        (
            {"decision_rule": "balanced"},
            lambda y: y.argmax(1),
            "balanced_accuracy",
            metrics.balanced_accuracy_score,
        ),
        (
            {"kind": "multilabel"},
            lambda y: (y > 0).float(),
            "accuracy",
            lambda *both: 1 - metrics.hamming_loss(*both),
        ),
        (
            {"kind": "regression"},
            torch.clone,
            "r2",
            lambda *both: metrics.r2_score(*both, multioutput="variance_weighted"),
        ),
    ],
)
def test_scores(task, decide, name, oracle):
    samples = InMemory(X, decide(Y))
    scorer = VerdictScores(Share(samples, samples), TaskSection(**task), samples)
    errors = {"common": scorer.errors_of(torch.nn.Identity()), "constant": scorer.errors_of_constant()}
    outputs = {"common": X, "constant": Y.mean(0).expand_as(Y)}
    expected = {model: oracle(decide(Y).numpy(), decide(one).numpy()) for model, one in outputs.items()}
    assert scorer.scores(errors)[name] == pytest.approx(expected, abs=1e-5)


@pytest.mark.parametrize(("rows", "usual"), [(30, "too few rows to tell"), (200, "no clear difference")])
def test_equal_models_seldom_get_a_finding(rows, usual):
    samples = InMemory(X[:rows], Y[:rows])
    scorer = VerdictScores(Share(samples, samples), TaskSection(kind="regression"), samples)
    errors = torch.randn(1000, 2, rows, generator=torch.Generator().manual_seed(1)).square()
    assert 935 < Counter(scorer.compare(one, [other]) for one, other in errors)[usual] < 980
    small, large = errors[0, 0], errors[0, 1] + 2
    assert (scorer.compare(small, [large]), scorer.compare(large, [small])) == ("helped", "hurt")
    assert scorer.compare(small, [large, small]) == usual  # it must beat both baselines
    assert scorer.compare(large, [large + 2, small]) == "hurt"


@pytest.mark.parametrize(("metric", "is_poor"), [("rmse", True), ("accuracy", False)])
def test_a_model_that_loses_to_the_constant_is_named(metric, is_poor):
    scores = {metric: {"constant": 0.5, "common": 0.6}}
    assert (
        POOR in SiteVerdict(num_test=9, scores=scores, joining="hurt", in_use="common").lines()
    ) == is_poor
