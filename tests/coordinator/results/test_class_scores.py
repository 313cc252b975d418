"""Metrics of classifiers against scikit-learn, from a device's logits to the summary."""

from math import isnan, nan

import pytest
import torch
from sklearn.metrics import roc_auc_score

from coordinator.control.server import MAX_MESSAGE_BYTES
from coordinator.results.history.history import history
from coordinator.results.log.events import Consensus, Left, MeanEvaluated, parse_event
from coordinator.results.log.thinning import thin
from coordinator.results.sink import metrics_by_round
from coordinator.results.summary.majority import majority_warnings
from coordinator.results.summary.summary import summarise
from coordinator.results.summary.table import summary_parts
from node.learning.supervised import Classification
from node.learning.task import Samples
from protocol.experiment.experiment import Experiment
from protocol.wire.class_counts import MAX_CLASSES_REPORTED, ClassReport
from protocol.wire.messages.base import pack
from tests.support.builders import make_report
from tests.support.class_scores import scikit_scores
from tests.support.logs import STARTED

THREE = Experiment(devices=3)


def drawn(size, num_outputs, num_present, *tokens):
    """Return logits with many ties, whose probabilities saturate, and labels."""
    generator = torch.Generator().manual_seed(size)
    logits = 50.0 * torch.randint(4, (size, num_outputs, *tokens), generator=generator)
    return Samples(logits, torch.randint(num_present, (size, *tokens), generator=generator))


def answered(labels, predicted):
    return Samples(torch.eye(2)[predicted], torch.tensor(labels))


def evaluated(samples):
    return Classification().evaluate(torch.nn.Identity(), samples)


def reports(sets, round_=0, *, has_own_test=True, is_last=False):
    return [
        make_report(
            device, round_, metrics=one, classes=one.report(has_own_test=has_own_test, is_last=is_last)
        )
        for device, one in enumerate(map(evaluated, sets))
    ]


def log(sets, **options):
    started = STARTED.model_copy(update={"num_test": tuple(len(one.y) for one in sets)})
    return [started, *reports(sets, **options), Consensus(round=0, distance=0.0, devices=3)]


def assert_scores(found, *sets):
    logits, y = map(torch.cat, zip(*sets, strict=True))
    expected = scikit_scores(y[y >= 0], logits.argmax(1)[y >= 0])
    assert {name: found[name] for name in expected} == pytest.approx(expected, rel=1e-12)


@pytest.mark.parametrize("shape", [(150, 2, 2), (150, 2, 1), (150, 5, 2), (70, 1000, 1000), (150, 2, 2, 3)])
def test_one_test_set(shape):
    logits, y = samples = drawn(*shape)
    y[::7] = -100
    assert_scores(found := evaluated(samples), samples)
    auc = roc_auc_score(y[y >= 0], (logits[:, 1] - logits[:, 0])[y >= 0]) if shape[1:3] == (2, 2) else None
    assert found.get("roc_auc") == pytest.approx(auc)


def test_many_pixels_are_counted_in_parts(monkeypatch):
    monkeypatch.setattr("node.learning.class_metrics.MAX_PENDING", 100)
    samples = drawn(150, 2, 2, 3, 3)
    assert_scores(found := evaluated(samples), samples)
    assert "roc_auc" not in found


def test_no_scores_are_made_up():
    logits, y = drawn(20, 2, 2)
    assert evaluated(Samples(logits, y * 0 - 100)) == {"accuracy": 0, "test_loss": 0}
    logits[3] = nan
    assert isnan(evaluated(Samples(logits, y))["roc_auc"])


def test_sites_are_pooled_in_the_last_complete_round():
    sets = [drawn(30, 2, 2), drawn(90, 2, 1), drawn(10, 2, 2)]
    events = [*log(sets), *reports([drawn(31, 2, 2)], 1)]
    summary = summarise(history(events), THREE, [], "here")
    for found in summary.metrics_mean, *metrics_by_round(events):
        assert_scores(found, *sets)
    assert summary.majority_accuracy == sum(int((y == 0).sum()) for _, y in sets) / 130
    first, _, last = aucs = tuple(evaluated(one).get("roc_auc") for one in sets)
    assert summary.roc_auc_per_device == aucs
    assert summary.roc_auc_mean == pytest.approx((3 * first + last) / 4)


def test_counts_of_a_site_that_left_survive_thinning():
    sets = [drawn(30, 3, 2), drawn(90, 3, 1), drawn(10, 3, 3)]
    lines = [pack(one) for one in (*log(sets), *reports(sets[:2], 1))]
    events = [*map(parse_event, thin(lambda: lines, 100, 2)), Left.model_construct(device=2, rounds=1)]
    assert sum(one.kind == "thinned" for one in events) == 3
    assert_scores(summarise(history(events), THREE, [], "here").metrics_mean, *sets)


def test_many_classes_are_reported_once():
    sets = [drawn(size, 1000, 40) for size in (5, 200, 300)]
    assert_scores(summarise(history(log(sets, is_last=True)), THREE, [], "here").metrics_mean, *sets)
    assert "macro_f1" not in summarise(history(log(sets)), THREE, [], "here").metrics_mean
    for report in reports(sets)[2], reports(sets, has_own_test=False, is_last=True)[2]:
        assert len(pack(report.classes)) < 70
    largest = ClassReport(majority_accuracy=1, counts=((99_999, 9999, 9999, 9999),) * MAX_CLASSES_REPORTED)
    assert len(pack(make_report(classes=largest))) < MAX_MESSAGE_BYTES


@pytest.mark.parametrize(
    ("predicted", "of_mean", "says"),
    [
        ([0, 0, 0, 0, 0], 0.8, "of the devices (0.8000) and of the averaged model (0.8000) is no better"),
        ([0, 0, 0, 0, 0], 1.0, "of the devices (0.8000) is no better"),
        ([0, 0, 0, 0, 1], 0.2, "accuracy of the averaged model (0.2000) is no better"),
        ([0, 0, 0, 0, 1], 1.0, ""),
    ],
)
def test_warning(predicted, of_mean, says):
    events = [STARTED, *reports([answered([0, 0, 0, 0, 1], predicted)] * 3, has_own_test=False)]
    events.append(MeanEvaluated(round=0, metrics={"accuracy": of_mean}, devices=3))
    warnings = summarise(history(events), THREE, [], "here").warnings
    assert [says in line for line in warnings if "most frequent" in line] == [True] * bool(says)


@pytest.mark.parametrize(
    ("weights", "predicted", "warns", "notes"),
    [
        ("balanced", [0, 0, 0, 1, 1], False, True),
        ("balanced", [0, 0, 0, 0, 1], False, False),
        ("balanced", [1, 1, 1, 1, 1], True, False),
        ("none", [0, 0, 0, 1, 1], True, False),
    ],
)
def test_good_model_with_class_weights_only_gets_a_note(weights, predicted, warns, notes):
    run = history(log([answered([0, 0, 0, 0, 1], predicted)] * 3))
    summary = summarise(run, Experiment(devices=3, task={"class_weights": weights}), [], "here")
    assert any("no better" in line for line in summary.warnings) == warns
    assert any("no better" in str(part) for part in summary_parts(summary)) == notes


def test_sites_with_one_class_each_get_no_false_warning():
    sets = [answered([k] * 4, [k, k, k, 1 - k]) for k in (0, 1, 0)]
    assert not list(majority_warnings(history(log(sets)), THREE))
