"""Features from the counts of several sites, and for the raw rows of a prediction."""

import numpy as np
import pandas as pd
import pytest
from sklearn.impute import SimpleImputer
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import OneHotEncoder, StandardScaler

from node.workloads.tables.table import encode_rows
from protocol.errors import BadInput
from protocol.host.progress import on_progress
from tests.support.tables import column_of, read, sites

TRAINING = "size,colour,label\n" + "1,red,0\n3,green,1\n" * 2


def test_sites_agree_as_scikit_learn_fits_pooled_training_rows(file):
    rng = np.random.default_rng(0)
    numbers = {"far out": 1e7 + rng.integers(9, size=90), "b": np.arange(90) / 4, "same": 0.5}
    frame = pd.DataFrame({**numbers, "c": rng.choice(["u", "v"], 90), "label": 0})
    frame.loc[:35, "b"], frame.loc[30:59, "c"], frame.loc[60, "c"], frame.loc[89, "c"] = None, None, "w", "z"
    texts = [part.to_csv(index=False) for part in (frame[:30], frame.iloc[30:60, ::-1], frame[60:])]
    x, warnings = sites(file, *texts[:2], texts[2].upper().replace(" ", "_"), rows=np.arange(25))
    train = frame[frame.index % 30 < 25]
    scaler = make_pipeline(StandardScaler(), SimpleImputer()).fit(train[list(numbers)])
    encoder = OneHotEncoder(handle_unknown="ignore", sparse_output=False).fit(train[["c"]].dropna())
    wanted = np.hstack([scaler.transform(frame[list(numbers)]), encoder.transform(frame[["c"]].fillna(""))])
    np.testing.assert_allclose(x, wanted, atol=1e-6)
    assert "all cells are missing: b at device 0, c at device 1" in warnings


def test_numbers_keep_the_bits_of_stored_runs(file):
    rng = np.random.default_rng(0)
    pd.DataFrame(rng.lognormal(0, 4, (3000, 3)), columns=list("abc")).assign(y=0).to_csv(file, index=False)
    x, rows = pd.read_csv(file)[list("abc")].to_numpy(np.float32), np.arange(0, 3000, 2)
    mean, deviation = x[rows].mean(0, np.float64), x[rows].std(0, np.float64)
    found = read(file, rows=rows, standardise=True)
    assert [column.deviation for column in found.columns] == deviation.tolist()
    assert found.x.tobytes() == ((x - mean) / deviation).astype(np.float32).tobytes()


def test_sites_that_differ_are_told_the_setting(file):
    other = "size,shade,label\n1,red,0\n"
    with pytest.raises(BadInput, match="device 1 has no column colour, device 0 has no column shade"):
        sites(file, TRAINING, other)
    assert sites(file, TRAINING, other, ignore=["colour", "shade"])[0].shape == (5, 1)
    levels = column_of(1, 2), column_of(2, "3+", "3+")
    with pytest.raises(BadInput, match="column a has categories at device 1 and numbers at device 0"):
        sites(file, *levels)
    assert sites(file, *levels, categories=["a"])[0].argmax(1).tolist() == [0, 1, 1, 2, 2]


@pytest.mark.parametrize(
    ("name", "cells"),
    [
        ("name", [f"secret{k}" for k in range(8)]),
        ("patient", [f"secret{k}" for k in range(150)] * 3),
        ("patient_id", ["secret1", "secret2"] * 20),
        ("remark", ["fine"] * 99 + [f"secret{k}" for k in range(21)]),
        ("remark", ["fine"] * 9 + ["has told a secret"] + ["secret" * 20] * 2),
    ],
)
def test_identifiers_and_free_text_stay_on_the_device(file, name, cells):
    found = read(file, pd.DataFrame({name: cells, "b": 1, "y": 0}).to_csv(index=False))
    assert "secret" not in repr(found.table.count(slice(None))) + found.notes + found.warnings
    assert name in found.warnings
    assert read(file, categories=[name]).columns[0].num_features == len(set(cells))


@pytest.mark.parametrize(
    "rows",
    [
        {"Colour": "RED ", "size": 5, "other": "x"},
        pd.Series({"size": "5", "colour": "red"}),
        [[5, "red"]],
        "colour;size\nred;5,0",
        "New rows\nsize,colour,label\n5,red,\n",
        "5,red\n",
    ],
)
def test_one_raw_row(file, rows):
    trained = read(file, TRAINING, standardise=True, header=1)
    if isinstance(rows, str):
        file.write_text(rows)
    x, warnings = encode_rows(file if isinstance(rows, str) else rows, trained.columns, trained.data)
    assert (x.tolist(), warnings) == ([[3, 0, 1]], [])


def test_each_raw_row_has_a_result(file):
    trained = read(file, TRAINING)
    file.write_text("size,colour\n,\n7,blue\n\n,\n")
    x, warnings = encode_rows(file, trained.columns, trained.data)
    assert x.tolist() == [[2, 0, 0], [7, 0, 0], [2, 0, 0]]
    assert warnings[0].endswith("column colour: unseen in training, taken as missing: blue")


@pytest.mark.parametrize(
    ("cells", "settings", "raw"),
    [
        (["01/02/2024", "25/02/2024"], {}, "01/02/2024"),
        (["2", "3+"], {}, 2.0),
        (["NA", "EU"], {}, "NA"),
        (["New York", "Bern"], {}, "New York"),
        (["01067", "80331"], {"categories": ["a"]}, 1067),
    ],
)
def test_training_decides_what_a_raw_cell_means(file, cells, settings, raw):
    trained = read(file, column_of(*cells * 2), **settings)
    file.write_text(f"a\n{raw}\n")
    for rows in {"a": raw}, file:
        assert encode_rows(rows, trained.columns, trained.data)[0].tolist() == trained.x[:1].tolist()


@pytest.mark.parametrize(
    ("rows", "error"),
    [
        ({"size": 1}, "lacks columns of the training table: colour"),
        ({"size": "big", "colour": "red"}, "row 1, column size: big is not a number"),
        (np.ones((1, 3)), "has 3 columns without names"),
        ([1, "red"], "give rows of equal length"),
        ({"size": [1, 2], "colour": ["red"]}, "are not a table"),
    ],
)
def test_unusable_raw_rows(file, rows, error):
    trained = read(file, TRAINING)
    with pytest.raises(BadInput, match=error):
        encode_rows(rows, trained.columns, trained.data)


def test_units_are_the_same_in_all_files(file):
    kg, lb = column_of("70 kg", "80 kg"), column_of("154 lb", "176 lb")
    with pytest.raises(BadInput, match="column a is in kg at device 0 and in lb at device 1"):
        sites(file, kg, lb)
    trained = read(file, kg)
    assert encode_rows({"a": ["60kg", "50"]}, trained.columns, trained.data)[0].tolist() == [[60], [50]]
    with pytest.raises(BadInput, match="row 1, column a: 154 lb is not in kg"):
        encode_rows({"a": "154 lb"}, trained.columns, trained.data)
    with pytest.raises(BadInput, match="line 2, column a: 154 lb is not in kg"):
        read(file, lb).table.features(trained.columns)


def test_parsing_is_a_heartbeat(file):
    signs = []
    with on_progress(lambda: signs.append(1)):
        read(file, TRAINING.replace("size", "slow"))
    assert len(signs) >= 3
