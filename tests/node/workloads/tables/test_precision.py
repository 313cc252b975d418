"""Large numbers that are close together keep their digits, or get a warning."""

from io import BytesIO

import numpy as np
import pandas as pd
import pytest
import torch
from sklearn.preprocessing import StandardScaler

from node.workloads.decision import decide
from node.workloads.tables.table import encode_rows
from protocol.data.columns import Column
from protocol.experiment.sections.learning import Data
from tests.support.data import load
from tests.support.tables import column_of, read, sites

OFFSETS = np.random.default_rng(0).uniform(-100, 100, 40).round(1)
FRAME = pd.DataFrame(
    {
        "carrier_hz": 2.44e9 + OFFSETS,
        "unix_s": 1_700_000_000 + np.arange(40) ** 5,
        "unix_ms": 1_700_000_000_000 + np.arange(40) ** 2,
        "latitude": 48.137 + OFFSETS / 1e7,
    }
)
STANDARDISED = StandardScaler().fit_transform(FRAME)


def workbook(frame):
    frame.to_excel(stream := BytesIO(), index=False)
    return stream.getvalue()


@pytest.mark.parametrize(
    "write",
    [
        lambda frame: frame.to_csv(index=False),
        lambda frame: frame.to_csv(index=False, sep=";", decimal=","),
        pd.DataFrame.to_parquet,
        workbook,
        lambda frame: {"x": frame.to_numpy()[:, :-1], "y": frame.y},
    ],
    ids=["csv", "decimal comma", "parquet", "xlsx", "npz"],
)
def test_features_equal_those_of_scikit_learn(file, write):
    found = read(file, write(FRAME.assign(y=0)), standardise=True)
    np.testing.assert_allclose(found.x, STANDARDISED, atol=1e-6)
    np.testing.assert_array_equal(encode_rows(FRAME.to_numpy(), found.columns, found.data)[0], found.x)
    assert not found.table.warnings


def test_sites_of_one_row_or_one_value(file):
    frame = FRAME.iloc[[0, 1, 1, 1, 2, 3, 4, 5]].assign(same=0.1, noise=[0.3, 0.1 + 0.2] * 4)
    parts = frame[:1], frame[1:4], frame[4:]
    x, _ = sites(file, *(part.assign(y=0).to_csv(index=False) for part in parts))
    np.testing.assert_allclose(x, StandardScaler().fit_transform(frame), atol=1e-6)


def test_column_of_an_earlier_release_rounds_as_in_its_training(file):
    stored = Column.model_validate({"name": "a", "kind": "numbers", "mean": 2.44e9, "deviation": 128})
    assert read(file, column_of(2440000010, 2440000200)).table.features([stored]).tolist() == [[0], [2]]


@pytest.mark.parametrize(
    ("cells", "standardise", "warning"),
    [
        (FRAME.carrier_hz, False, "equal in float32 in: a"),
        ([0, *FRAME.carrier_hz], True, "or are clipped, in: a"),
        ([10**18 + int(k) ** 2 % 17 for k in range(40)], True, "15 digits of float64 in: a"),
        ([0.3, 0.1 + 0.2], False, ""),
        ([0] * 39 + [1e9], True, ""),
        (np.exp(OFFSETS / 10), True, ""),
    ],
)
def test_collapsed_column_gets_a_warning(file, cells, standardise, warning):
    found = read(file, column_of(*cells), standardise=standardise).warnings
    assert warning in found if warning else not found


@pytest.mark.parametrize("label", [["carrier_hz"], ["level", "latitude"]])
def test_labels_are_centred_and_predictions_are_not(file, label):
    frame = FRAME.assign(level=OFFSETS)
    frame.to_csv(file, index=False)
    data = Data(kind="table", file=str(file), test_file=str(file), label=label)
    found = load(data, label_kind="numbers")
    assert np.abs(found.train_y).max() < 200
    predicted = decide(torch.from_numpy(found.test_y), found.schema, ())[0].numpy()
    np.testing.assert_allclose(
        (predicted - frame[label].squeeze()) / frame[label].squeeze().std(), 0, atol=1e-6
    )
    assert "float32" not in str(found.schema.warnings)


def test_labels_that_stay_as_they_are(file):
    FRAME.assign(year=2_000_000 + np.arange(40), level=1000 + OFFSETS).to_csv(file, index=False)
    data = Data(kind="table", file=str(file), label=["year", "level", "unix_s"])
    assert not load(data, label_kind="numbers").schema.labels.offsets
    data = Data(kind="table", file=str(file), label="carrier_hz", standardise=False)
    schema = load(data, label_kind="numbers").schema
    assert (schema.labels.offsets, "labels are large and close" in str(schema.warnings)) == ((), True)
