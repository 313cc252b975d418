"""What a site reaches with its own rows: its scaling, and the ridge model against scikit-learn."""

import numpy as np
import pytest
import torch
from sklearn.linear_model import RidgeClassifierCV, RidgeCV
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import StandardScaler

from node.learning.model.own_scaling import scale_inputs
from node.learning.source import InMemory, Share
from node.validation import ridge
from node.validation.site_scaling import input_scaling
from protocol.data.columns import Column
from protocol.data.schema import SampleForm
from protocol.experiment.sections.learning import TaskSection

NOISE = torch.randn(150, 6, generator=torch.Generator().manual_seed(0))
X = NOISE[:, :3] * torch.tensor([1, 0.01, 30]) + 2
Y = NOISE[:, :3] + NOISE[:, 3:] + torch.tensor([1.0, -1, 0])
COLUMNS = [Column(name=name, kind="numbers") for name in "abc"]


def predicted(y, **task):
    share = Share(
        InMemory(X[:70], y[:70]), InMemory(X[100:], y[100:]), validation=InMemory(X[70:100], y[70:100])
    )
    scaling = input_scaling(InMemory(X[:100], y[:100]), COLUMNS)
    return ridge.ridge_predictions(share, SampleForm(shape=(3,)), TaskSection(**task), scaling)


@pytest.mark.parametrize(
    ("y", "task", "oracle"),
    [
        (Y, {"kind": "regression"}, RidgeCV(ridge.PENALTIES)),
        (Y[:, 0], {"kind": "regression"}, RidgeCV(ridge.PENALTIES)),
        (2 * Y.argmax(1), {}, RidgeClassifierCV(ridge.PENALTIES)),
        (
            Y.argmax(1),
            {"decision_rule": "balanced"},
            RidgeClassifierCV(ridge.PENALTIES, class_weight="balanced"),
        ),
        ((Y > 0).float(), {"kind": "multilabel"}, RidgeClassifierCV(ridge.PENALTIES)),
    ],
)
def test_ridge_predicts_as_scikit_learn(y, task, oracle):
    expected = (
        make_pipeline(StandardScaler(), oracle).fit(X[:100].numpy(), y[:100].numpy()).predict(X[100:].numpy())
    )
    np.testing.assert_allclose(predicted(y, **task), expected.reshape(50, -1), atol=1e-3)


def test_a_site_with_one_class_predicts_it():
    assert predicted(torch.full((150,), 3)).unique().tolist() == [3]


def test_samples_may_be_single_numbers():
    samples = InMemory(X[:, 0], 2 * X[:, 0])
    found = ridge.ridge_predictions(Share(samples, samples), SampleForm(), TaskSection(kind="regression"), {})
    np.testing.assert_allclose(found, 2 * X[:, :1], atol=1e-3)


def test_a_large_data_set_is_subsampled(monkeypatch):
    whole = predicted(Y, kind="regression")
    monkeypatch.setattr(ridge, "MAX_VALUES", 3 * 60)
    assert 0 < (predicted(Y, kind="regression") - whole).square().mean() < 0.2


def test_own_scaling_standardises_numbers_and_replaces_a_foreign_fill():
    columns = [Column(name="kind", kind="categories", categories=("a",)), *COLUMNS]
    rows = [[1, -1.01, -1, 7], [0, -1.03, 0, 7], [1, 0, 1, 7], [0, 0, 4, 7]]  # 0 fills missing cells
    x = torch.tensor(rows)
    scaled = scale_inputs(x, input_scaling(InMemory(x, x), columns))
    expected = [[1, 0, 1, 0], [1, -1, 0, 0], (np.array([-1, 0, 1, 4]) - 1) / 3.5**0.5, [0, 0, 0, 0]]
    np.testing.assert_allclose(scaled.T, expected, atol=1e-4)
