"""Large numbers that are close together keep their digits, or get a warning."""

from io import BytesIO

import numpy as np
import pandas as pd
import pytest
from sklearn.preprocessing import StandardScaler

from node.learning.tables.table import encode_rows
from protocol.data.columns import Column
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
    assert "float" not in found.warnings


def test_sites_of_one_row_or_one_value(file):
    frame = FRAME.iloc[[0, 1, 1, 1, 2, 3, 4, 5]].assign(same=0.1, noise=[0.3, 0.1 + 0.2] * 4)
    parts = frame[:1], frame[1:4], frame[4:]
    x, _ = sites(file, *(part.assign(y=0).to_csv(index=False) for part in parts))
    np.testing.assert_allclose(x, StandardScaler().fit_transform(frame), atol=1e-6)


def test_column_of_an_earlier_release_rounds_as_in_its_training(file):
    stored = Column.model_validate({"name": "a", "kind": "numbers", "mean": 2.44e9, "deviation": 128})
    assert read(file, column_of(2440000010, 2440000200)).table.features([stored]).tolist() == [[0], [2]]
