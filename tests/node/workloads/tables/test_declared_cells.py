"""A site reads its table by a data dictionary, and checks its rows."""

import numpy as np
import pandas as pd
import pytest

from node.site.statistics import header_of, released_summary
from node.workloads.data.datasets import forget_data, open_all
from node.workloads.tables.table import encode_rows
from protocol.data.header import check_ignored
from protocol.data.stored import with_decoding
from protocol.errors import BadInput, PrivateInput
from protocol.experiment.sections.learning import Data
from tests.support.dictionaries import FIELDS, naming, patients, write_dictionary, write_rows

AGE, LEVEL, WARD, LABEL = FIELDS


@pytest.fixture
def site(tmp_path):
    """Return a function that opens some rows as the only site, and returns its data and the schema."""

    def open_site(rows, fields=FIELDS, data=(), wanted="classes", **options):
        write_rows(tmp_path / "site-0.csv", rows, **options)
        task = {"kind": {"classes": "classification", "numbers": "regression"}.get(wanted, wanted)}
        forget_data()
        file = write_dictionary(tmp_path / "dictionary.json", fields)
        [opened], schema = open_all(naming(file, data, devices=1, task=task), wanted)
        return opened, schema

    return open_site


def features(opened, schema):
    return (
        opened.found.samples.encoded(schema.columns).read(np.arange(len(opened.found.samples)), 0)[0].numpy()
    )


def changed(name, change, number=None):
    rows = patients(0)
    return [row | {name: change(row[name])} for row in rows[:number]] + rows[number or len(rows) :]


def test_features_follow_from_the_dictionary_alone(site):
    rows = patients(0)
    rows[0] |= {"age": 20, "level": 10, "ward": "north"}
    rows[1] |= {"age": 80, "level": "-9.0", "ward": " SOUTH"}
    rows[2] |= {"age": 130, "level": "high", "ward": "west"}
    rows[3] |= {"age": "NA", "level": 2.5, "ward": ""}
    opened, schema = site(rows)
    expected = [[-2, 2, 1, 0], [1, 0, 0, 1], [2, 0, 0, 0], [0, -1, 0, 0]]
    assert features(opened, schema)[:4].tolist() == expected
    assert schema.warnings == (
        "site-0.csv: column level: 1 of 59 cells have high, and the dictionary has numbers from 0 to 10; "
        "what cannot be read counts as missing",
        "site-0.csv: column ward: 1 of 59 cells have west, and the dictionary has north, south; they count "
        "as missing",
        "site-0.csv: a few values lie outside the dictionary's range, and count as its ends: age (1)",
    )
    data = with_decoding(Data(kind="table"), schema)
    predicted, warnings = encode_rows(pd.DataFrame(rows[:4]).astype(str), schema.columns, data)
    assert predicted.tolist() == expected
    assert any("column ward: 1 of 3 cells have west" in line for line in warnings)


def test_a_logarithmic_scale(site):
    gain = {"name": "level", "type": "number", "scale": "log", "constraints": {"minimum": 1, "maximum": 256}}
    rows = [row | {"level": 4 ** (k % 5)} for k, row in enumerate(patients(0))]
    assert features(*site(rows, [gain, LABEL]))[:5, 0] == pytest.approx([-2, -1, 0, 1, 2], abs=1e-6)


def test_habits_of_a_site_do_not_change_its_features(site):
    expected = features(*site(patients(0)))
    rows = [
        {"Label": f"{row['label']},0", "AGE": row["age"], "ward": row["ward"].title()}
        | {"level": f"{row['level']}".replace(".", ",")}
        for row in patients(0)
    ]
    opened, schema = site(rows, delimiter=";")
    assert np.array_equal(features(opened, schema), expected)
    assert (opened.summary.labels.values, schema.warnings) == (site(patients(0))[0].summary.labels.values, ())


def with_rare_positives():
    return [row | {"label": 1 + (k < 2)} for k, row in enumerate(patients(0))]


MISFITS = {
    "unit": (changed("level", lambda x: 88.4 * x), "column level: 60 of 60 cells have .* from 0 to 10"),
    "unit of some rows": (changed("level", lambda x: 88.4 * x, 20), "column level: 20 of 60"),
    "unit among zeros": (changed("level", lambda x: 88.4 * x * (x > 8)), r"column level: \d of 60"),
    "written unit": (changed("level", lambda x: f"{x} g"), "column level: 60 of 60 .* numbers in kg"),
    "code for missing": (changed("age", lambda _: 999, 20), "column age: 20 of 60 cells have 999,"),
    "label code": (changed("label", lambda y: y + 1), r"column label: \d\d of 60 cells have 2, .* has 0, 1"),
    "label code of a rare class": (with_rare_positives(), "column label: 2 of 60 cells have 2"),
    "words": (changed("ward", lambda text: text[0]), "column ward: 60 of 60 cells have"),
    "none as a category": (changed("ward", lambda _: "none", 20), "column ward: 20 of 60 cells have none"),
}


@pytest.mark.parametrize("name", MISFITS)
def test_another_unit_or_code_is_named_only_at_the_site(site, name):
    rows, message = MISFITS[name]
    with pytest.raises(PrivateInput, match=message) as error:
        site(rows, [AGE, LEVEL | {"unit": "kg"}, WARD, LABEL])
    assert (
        error.value.shared == "its table does not fit the data dictionary; the site's own output says where"
    )


def test_the_tail_of_a_column_of_mostly_zeros_is_no_other_unit(site):
    rain = [*[0] * 375, *[2] * 18, *[14] * 7]
    rows = [row | {"level": level} for row, level in zip(patients(0, 400), rain, strict=True)]
    assert site(rows)[1].warnings[0].endswith("count as its ends: level (7)")


def test_a_larger_unit_within_the_range_gets_a_warning(site):
    [warning] = site(changed("level", lambda x: x / 88.4))[1].warnings
    assert "column level: all 60 cells are within 0.1" in warning


@pytest.mark.parametrize(("name", "gap"), [("level", "-9"), ("level", "-"), ("ward", "NA")])
def test_a_column_without_any_value_gets_a_warning(site, name, gap):
    assert site(changed(name, lambda _: gap))[1].warnings == (f"site-0.csv: all cells are missing: {name}",)


def test_a_mistyped_name_in_ignore_is_found(site):
    """Otherwise the column that it means would be used in silence."""
    opened, _ = site(patients(0), data={"ignore": ["wrad", "doctor", "Level"]})
    with pytest.raises(BadInput, match=r"data.ignore = wrad: .* did you mean 'ward'"):
        check_ignored([header_of(opened)], are_all=True)
    assert opened.found.unmatched_ignores == ("wrad",)


def test_a_date_that_advances_with_a_log_may_leave_its_range(site):
    days = pd.date_range("2024-01-01", periods=60).strftime("%Y-%m-%d")
    rows = [row | {"start": day, "end": day} for row, day in zip(patients(0), days, strict=True)]
    limits = {"minimum": "2023-01-01", "maximum": "2023-03-31"}
    dates = [{"name": name, "type": "date", "constraints": limits} for name in ("start", "end")]
    _, schema = site(rows, [*FIELDS, *dates], {"time": "start", "test_by": "time"})
    assert not any("dictionary" in line for line in schema.warnings)
    with pytest.raises(PrivateInput, match="column end: 60 of 60"):
        site(rows, [*FIELDS, *dates])


def test_declared_categories_are_not_taken_for_identifiers(site):
    wards = [f"ward {k}" for k in range(20)]
    rows = [row | {"ward": wards[k % 20]} for k, row in enumerate(patients(0))]
    assert site(rows, [AGE, WARD | {"constraints": {"enum": wards}}, LABEL])[1].warnings == ()


def test_a_few_odd_labels_are_left_out(site):
    opened, schema = site(changed("label", lambda _: "unclear", 2))
    assert len(opened.found.samples) == 58
    assert (schema.labels.classes, "column label: 2 of 60" in schema.warnings[0]) == ((0, 1), True)


def test_a_regression_is_scaled_by_its_range(site):
    rows = changed("age", lambda _: 999, 1)
    rows[1]["age"] = 104
    opened, schema = site(rows, data={"label": "age"}, wanted="numbers")
    assert schema.label_scaling == ((60, 20),)
    assert opened.found.samples.labels(np.arange(59)).tolist() == [row["age"] for row in rows[1:]]
    assert not released_summary(opened, schema, 1).label_moments


def test_booleans_as_several_labels(site):
    flags = [{"name": name, "type": "boolean", "trueValues": ["J"], "falseValues": ["N"]} for name in "ab"]
    rows = [row | {"a": "NJ"[row["label"]], "b": "JN"[row["label"]]} for row in patients(0)]
    opened, schema = site(rows, [AGE, *flags], {"label": ["a", "b"]}, "multilabel")
    labels = opened.found.samples.labels(np.arange(60))
    assert labels.tolist() == [[row["label"], 1 - row["label"]] for row in rows]
    assert schema.output_names == ("a", "b")


def test_undeclared_columns_are_not_read(site):
    """Without a dictionary, this column stops the run."""
    rows = [row | {"dose": "1 kg" if k else "1 g"} for k, row in enumerate(patients(0))]
    opened, _ = site(rows)
    assert [column.name for column in opened.summary.columns] == ["age", "level", "ward"]
    with pytest.raises(BadInput, match="has no column level, which the data dictionary declares"):
        site([{name: row[name] for name in ("age", "ward", "label")} for row in rows])


def test_groups_and_times_choose_the_rows(site):
    days = pd.date_range("2024-01-01", periods=60).strftime("%d.%m.%Y")
    rows = [row | {"person": k // 4, "day": days[k]} for k, row in enumerate(patients(0))]
    opened, _ = site(rows, data={"group": "person", "test_by": "groups"})
    assert set(opened.rows.train // 4).isdisjoint(opened.rows.test // 4)
    day = {"name": "day", "type": "date", "constraints": {"minimum": "2023-01-01", "maximum": "2023-03-31"}}
    opened, schema = site(rows, [*FIELDS, day], {"time": "day", "test_by": "time"})
    assert opened.rows.train.max() < opened.rows.test.min()
    weekly = features(opened, schema)[:, 4:]
    assert weekly.shape == (60, 2)
    assert weekly[7:] == pytest.approx(weekly[:-7])
    assert len(np.unique(weekly.round(4), axis=0)) == 7


def test_fractions_in_a_column_of_integers_get_a_warning(site):
    fields = [AGE | {"constraints": {"minimum": 0, "maximum": 5000}}, LEVEL, WARD, LABEL]
    rows = changed("age", lambda age: 10 * age)
    assert "integers" not in str(site(rows, fields)[1].warnings)
    rows[0]["age"] = "1.250"
    assert "which are no integers" in str(site(rows, fields)[1].warnings)


@pytest.mark.parametrize(("form", "cell", "warns"), [("%H.%M", "{}.30", True), ("%H:%M", "{}:30", False)])
def test_a_format_of_times_that_is_not_used_gets_a_warning(site, form, cell, warns):
    fields = [{"name": "age", "type": "time", "format": form}, LEVEL, WARD, LABEL]
    _, schema = site(changed("age", lambda age: cell.format(age % 24)), fields)
    assert ("of its times is not used" in str(schema.warnings)) == warns
