"""Warnings of files that are read well, but probably do not mean the same."""

import pytest
import torch

import hearsay
from node.workloads.far_rows import FarRows
from node.workloads.tables.table import encode_rows
from protocol.errors import BadInput
from protocol.experiment.sections.learning import Data
from tests.support.data import load, opened, share


def sites(folder, *habits):
    for device, (scale, sexes) in enumerate(habits):
        rows = "".join(f"{(3000 + 50 * (k % 7)) * scale},{sexes[k % 2]},{k % 3}\n" for k in range(40))
        (folder / f"{device}.csv").write_text(f"mass,sex,label\n{rows}")
    data = Data(kind="table", file=str(folder / "{device}.csv"))
    return data, opened(data, 0, 2)[1]


USUAL = (1, ("male", "female"))


@pytest.mark.parametrize(
    ("others", "words"),
    [([(0.5, "MF")], "do not overlap in: mass, sex;"), ([(1.01, USUAL[1]), USUAL], "2.csv is not used")],
)
def test_warning_at_the_start(tmp_path, others, words):
    [warning] = sites(tmp_path, USUAL, *others)[1].warnings
    assert words in warning


def test_prediction_in_another_unit(tmp_path):
    data, schema = sites(tmp_path, USUAL, USUAL)
    far = [FarRows(schema, {}) for _ in range(2)]
    for one, mass in zip(far, (3500, 3.5), strict=True):
        one.add(torch.tensor(encode_rows({"mass": mass, "sex": "male"}, schema.columns, data)[0]))
    assert [len(one.warnings()) for one in far] == [0, 1]


SKEWED = (1, 1, 2, 3, 9)


@pytest.mark.parametrize(
    ("first", "second", "is_named"),
    [
        (SKEWED, [88 * x for x in SKEWED], True),
        ((-2, -1, 1, 2), (-20, -9, 10, 19), True),
        (SKEWED, [4 * x for x in SKEWED], False),
        ((99, 100, 101), (80, 100, 120), False),  # only the deviations differ
        (SKEWED, [*SKEWED] * 3 + [2, 3, 4, 5, 150], False),  # a few extreme values
        ([1] + [0] * 39, [0] + [1] * 19, False),
    ],
)
def test_another_unit_of_overlapping_values(tmp_path, first, second, is_named):
    warnings = opened(tables(tmp_path, (first, (0, 1)), (second, (0, 1))), 0, 2)[1].warnings
    assert ["differ in scale: a (" in one and "at device 1 as at device 0" in one for one in warnings] == [
        True
    ] * is_named


def tables(folder, *files, header="a,label", **settings):
    """Write each file from the cells of its columns, which repeat; each site gets one."""
    for k, columns in enumerate(files):
        rows = (",".join(str(cells[row % len(cells)]) for cells in columns) for row in range(40))
        (folder / f"{k}.csv").write_text("\n".join([header, *rows]))
    return Data(kind="table", file=str(folder / "{device}.csv"), **settings)


def with_test_file(data):
    return data.model_copy(
        update={"file": data.file.format(device=0), "test_file": data.file.format(device=1)}
    )


A, B = (1, 2, 3, 5, 60), (1, 2, 4, 5, 70)
PERCENT = [f"{number}%" for number in B]


@pytest.mark.parametrize(
    ("test", "words"),
    [
        ((B, (1, 0)), ""),
        ((A, (0, 1)), "the test set equals the training set"),
        ((B, (1, 2)), "classes that its training set lacks: 2;"),
        (((5000, 5001), (0, 1)), "do not overlap in: a;"),
        ((PERCENT, (0, 1)), "do not overlap in: a;"),
    ],
)
def test_test_file(tmp_path, test, words):
    data = with_test_file(tables(tmp_path, (A, (0, 1)), test))
    warnings = load(data, label_kind="classes").schema.warnings
    assert [words in one for one in warnings] == [True] * bool(words)


def test_case_counts_as_it_does_for_the_classes(tmp_path, own):
    table = with_test_file(tables(tmp_path, (A, ("cat", "dog")), (B, ("Cat", "dog"))))
    function = own(hearsay.Dataset([[0.0], [1.0]], ["cat", "dog"], [[2.0], [3.0]], ["Cat", "dog"]))
    schemas = [load(data, label_kind="classes").schema for data in (table, function)]
    assert [(len(one.labels.classes), "lacks: Cat" in str(one.warnings)) for one in schemas] == [
        (2, False),
        (3, True),
    ]


def test_site_may_lack_some_classes_of_its_test_set(tmp_path):
    data = tables(tmp_path, (A, "ab"), (B, "bc"), (A, "cd"), test_file=str(tmp_path / "2.csv"))
    warnings = [opened(data, device, 2, label_kind="classes")[0].summary.warnings for device in range(2)]
    assert ["training set lacks; check" in "".join(warnings[0]), warnings[1]] == [True, ()]


@pytest.mark.parametrize("written", [("01", "02"), ("1.0", "2.0")])
def test_site_with_only_numbers_has_the_classes_of_the_others(tmp_path, written):
    data = tables(tmp_path, (A, written), (B, (*written, "X")))
    schema = opened(data, 0, 2)[1]
    assert (schema.labels.classes, schema.warnings) == ((*written, "X"), ())
    assert set(share(data, 0, 2).train.y.tolist()) == {0, 1}


def test_numbers_beside_names(tmp_path):
    [warning] = opened(tables(tmp_path, (A, ("no", "yes")), (B, (0, 1))), 0, 2)[1].warnings
    assert "numbers at device 1 and names at device 0" in warning


def test_labels_in_other_units(tmp_path):
    data = tables(tmp_path, (A, ("70 kg", "80 kg")), (B, ("154 lb", "176 lb")))
    for settings in data, with_test_file(data):
        with pytest.raises(BadInput, match="labels are in kg and in lb"):
            opened(settings, 0, 2, label_kind="numbers")


def test_spellings_of_a_group_do_not_hide_a_leak(tmp_path):
    train, test = ((0, 0, 1, 1), "01", ("Ann", "ann", "007", "7.0")), (B, "01", (7, 8))
    data = with_test_file(tables(tmp_path, train, test, header="a,label,who", group="who"))
    assert "1 of the 2 groups" in load(data).schema.warnings[0]
    apart = load(data.model_copy(update={"test_file": "", "test_by": "groups"}))
    assert (len(apart.train_x), len(set(apart.train_x.flat) & set(apart.test_x.flat))) == (20, 0)


def test_files_that_count_from_1(tmp_path):
    data = tables(tmp_path, (A, "01"), (B, "01"))
    (tmp_path / "0.csv").unlink()
    with pytest.raises(BadInput, match="number the files from 0"):
        opened(data)
