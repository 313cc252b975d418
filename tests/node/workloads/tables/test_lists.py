"""Lists of unequal length and nested lists, in training, test files, sites and predictions."""

import numpy as np
import pandas as pd
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from node.workloads.tables.table import encode_rows
from protocol.data.schema_fit import check_fit
from protocol.errors import BadInput
from protocol.experiment.sections.learning import Data
from tests.support.data import load, opened
from tests.support.tables import read

UNEQUAL = [[1, 2, 4], [3], None, [5, 6, 8]]
PADDED = [[1, 2, 4], [3, 4, 6], [3, 4, 6], [5, 6, 8]]
WINDOWS = np.arange(24).reshape(4, 3, 2)
FLAT = WINDOWS.reshape(4, 6).tolist()


def write(file, lists, **others):
    pq.write_table(pa.table({"v": lists, **others, "y": np.arange(len(lists)) % 2}), file, row_group_size=3)
    return file


@pytest.mark.parametrize(
    ("lists", "wanted"),
    [
        (UNEQUAL, PADDED),
        (pa.array(UNEQUAL, pa.large_list(pa.int16())), PADDED),
        ([{"audio": {"array": one}} for one in UNEQUAL], PADDED),
        (WINDOWS.tolist(), FLAT),
        (pa.array(WINDOWS.tolist(), pa.list_(pa.list_(pa.int8(), 2), 3)), FLAT),
        (pa.FixedShapeTensorArray.from_numpy_ndarray(WINDOWS), FLAT),
        ([[{"a": a, "b": b} for a, b in one] for one in WINDOWS.tolist()], FLAT),
        ([[[1], [2, 3]], [[5, 6]]], [[1, 6, 2, 3], [5, 6, 2, 3]]),
        ([["a"], ["b", "c"]] * 2, [[1, 0, 0], [0, 1, 1]] * 2),
    ],
)
def test_parquet(file, lists, wanted):
    found = read(write(file, lists))
    assert (found.x.tolist(), found.warnings) == (wanted, "")


@pytest.mark.parametrize(
    ("lists", "wanted"), [(UNEQUAL, PADDED), (WINDOWS.tolist(), FLAT), (list(WINDOWS / 1), FLAT)]
)
@pytest.mark.parametrize("suffix", [".csv", ".xlsx"])
def test_lists_as_text(file, suffix, lists, wanted):
    frame, file = pd.DataFrame({"v": lists, "y": [0, 1] * 2}), file.with_suffix(suffix)
    (frame.to_csv if suffix == ".csv" else frame.to_excel)(file, index=False)
    found = read(file)
    assert found.x.tolist() == wanted
    for rows in file, frame, frame.to_dict("records"), {"v": lists}:
        assert encode_rows(rows, found.columns, found.data)[0].tolist() == wanted


def test_counter_in_a_list_as_text_is_ignored_by_the_name_of_its_column(file):
    text = "v;w;y\n" + "".join(f"[{k}, 0.5];{k % 3};{k % 2}\n" for k in range(12))
    assert 'set data.ignore = ["v"]' in read(file, text).warnings


def test_intervals_stay_categories(file):
    assert read(file, "v;y\n" + "[0, 5];0\n[5, 9];1\n" * 3).columns[0].categories == ("[0, 5]", "[5, 9]")


def test_fields_of_several_values_in_npz(file):
    x = np.array([(one,) for one in WINDOWS], [("v", "i2", (3, 2))])
    assert read(file, {"x": x, "y": [0, 1] * 2}).x.tolist() == FLAT


def test_prediction_pads_and_cuts(file):
    found = read(write(file, UNEQUAL))
    for row, wanted, said in ([9], [9, 4, 6], "missing cells"), ([9, 8, 7, 1], [9, 8, 7], "left out: v[3]"):
        x, [warning] = encode_rows(write(file, [row]), found.columns, found.data)
        assert (x.tolist(), said in warning) == ([wanted], True)
    for row in {"v": [[1, 2, 3]]}, {"v[0]": 1}:
        with pytest.raises(BadInput, match="lacks columns"):
            encode_rows([row], found.columns, found.data)


@pytest.mark.parametrize(
    ("row", "wanted", "warns"), [([9], [9, 2, 4], True), ([9, 8], [9, 8, 4], False), ([9] * 4, [9] * 3, True)]
)
def test_test_file(file, row, wanted, warns):
    write(file, [[1, 2]] * 3 + [[1, 2, 4]])
    test = write(file.with_name("test"), [row])
    found = load(Data(kind="table", file=str(file), test_file=str(test), standardise=False))
    assert (found.test_x.tolist(), bool(found.schema.warnings)) == ([wanted], warns)


def test_sites_agree_on_the_longest(file):
    short, long = [[1], [3]], [[1, 2], [3, 4]]
    for device, lists in enumerate([[short] * 20, [short] * 15 + [long] * 5]):
        write(f"{file}{device}", lists, a=[7] * 20)
    data = Data(kind="table", file=f"{file}{{device}}", standardise=False)
    (first, schema), (second, _) = (opened(data, device, 2) for device in range(2))
    for site in first, second:
        assert site.share(schema).train.x.tolist() == [[1, 2, 3, 4, 7]] * 16
    assert not schema.warnings
    assert "padded: v[0][1], v[1][1]" in check_fit(first.summary, schema, data)[0]


def test_rare_positions_are_scaled_like_the_others(file):
    found = read(write(file, [[-1000], [1000]] * 4 + [[-1000, 499], [1000, 501]]), standardise=True)
    assert encode_rows([{"v": [0, -500]}], found.columns, found.data)[0].tolist() == [[0, -1]]


def test_one_vast_list_is_refused(file):
    lists = [[0.5]] * 20_000 + [[0.5] * 20_000]
    with pytest.raises(BadInput, match="column v, padded to 20,000 values"):
        read(file, pd.DataFrame({"v": lists, "y": 0}).to_parquet())


@pytest.mark.parametrize("lists", [UNEQUAL, WINDOWS.tolist()])
def test_first_decoding_leaves_them_out(file, lists):
    assert read(write(file, lists, w=PADDED), decoding_version=1).x.tolist() == PADDED
