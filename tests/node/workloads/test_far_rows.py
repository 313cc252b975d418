"""The warning of `predict` about inputs that are unlike all training rows."""

import numpy as np
import pytest
import torch

from node.learning.model.own_scaling import INPUTS
from node.workloads.far_rows import FarRows
from protocol.data.columns import Column
from protocol.data.declared_schema import FIXED_DATES
from protocol.data.schema import Schema

USUAL = np.random.default_rng(0).normal(size=(40, 5))


def warning(x, scaling=None, deviation=2.0):
    columns = [Column(name=name, kind="numbers", deviation=deviation) for name in "abcde"]
    far = FarRows(Schema.model_construct(columns=columns, num_train=900), scaling or {})
    for batch in torch.tensor(x).float().split(16):
        far.add(batch)
    return "".join(far.warnings())


def changed(place, value):
    x = USUAL.copy()
    x[place] = value
    return x


@pytest.mark.parametrize(
    ("x", "words"),
    [
        (changed(np.s_[:, 1], 7), "most values are far from those of training: b;"),
        (changed(np.s_[:, 1], [7] * 8 + [0] * 32), "training: b;"),  # 0 is a missing cell
        (changed((0, 2), -31)[:1], "training: c;"),
        (changed((20, 2), 31), "1 of 40 rows are far from those of training in c,"),
        (
            changed(np.s_[17:19, 1:], 5),
            "in b, c, d, e, so their predictions are unreliable; rows, counted from 1: 18, 19",
        ),
    ],
)
def test_far_inputs_are_named(x, words):
    assert words in warning(x)


def test_the_tail_of_a_skewed_column_is_not_far():
    values = np.random.default_rng(1).lognormal(sigma=1.5, size=(1800, 5))
    x = (values[900:] - values[:900].mean(0)) / values[:900].std(0)
    x = x[(x < 30).all(1)]
    assert x.max() > 10
    assert warning(x) == warning(x[[x.max(1).argmax()]]) == ""


@pytest.mark.parametrize(
    ("mean", "values", "warns"),
    [
        (6, (6 + 2 * USUAL[:, 0]) / 1000, True),
        (6, (6 + 2 * USUAL[:, 0]) / 6, True),
        (6, (6 + 2 * USUAL[:10, 0]) / 1000, False),  # too few to tell
        (6, 6 + USUAL[:, 0] / 100, False),  # one quiet hour
        (6, USUAL[:, 0], False),  # a cold week
        (1, abs(USUAL[:, 0]) / 100, False),  # a dry week
    ],
)
def test_numbers_that_have_shrunk_are_named(mean, values, warns):
    column = Column(name="load", kind="numbers", mean=mean, fill=mean, deviation=2)
    far = FarRows(Schema.model_construct(columns=[column], num_train=900), {})
    for batch in torch.tensor((values - mean) / 2).float().unsqueeze(1).split(16):
        far.add(batch)
    assert ("training: load;" in "".join(far.warnings())) == warns


def test_unscaled_numbers_have_no_distance():
    assert warning(1000 * USUAL, deviation=1) == ""


def test_dates_that_are_scaled_by_constants_have_no_distance():
    """Under privacy, or with a dictionary that gives no range, births of 1950 are 7 decades before 2020."""
    columns = [Column(name="born", kind="dates", **FIXED_DATES)]
    far = FarRows(Schema.model_construct(columns=columns, num_train=900), {})
    far.add(torch.full((40, 1), -7.0))
    assert far.warnings() == ()


def test_a_model_that_was_trained_alone_knows_only_its_site():
    scaling = {INPUTS: torch.tensor([[-1.0], [0.01], [-1.0]]).repeat(1, 5)}
    assert warning(USUAL / 100 - 1, scaling) == warning(USUAL) == ""
    assert "most values are far" in warning(USUAL, scaling)
