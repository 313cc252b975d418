"""A schema in `data.schema_from` that a user has edited."""

import pytest

from protocol.data.columns import Column
from protocol.data.given_schema import read_given_schema
from protocol.data.labels import LabelCode, LabelCounts
from protocol.data.schema import DataSummary, SampleForm, Schema
from protocol.data.schema_fit import check_fit
from protocol.data.stored import StoredData
from protocol.errors import BadInput
from protocol.experiment.sections.learning import Data
from tests.support.dictionaries import naming

SCHEMA = Schema(
    form=SampleForm(shape=(3,)),
    labels=LabelCode(kind="classes", num_outputs=2, classes=("oats", "rice")),
    num_train=9,
    columns=(
        Column(name="rain", kind="numbers", fill=4.5, mean=5.5, deviation=2.5),
        Column(name="soil", kind="categories", categories=("clay", "sand")),
    ),
)
TEXT = StoredData(is_local=True, fingerprints=(), encoding=SCHEMA).model_dump_json()


@pytest.mark.parametrize(
    ("old", "new", "fault"),
    [
        ("5.5", "NaN", "column rain: mean = nan: must be a finite number"),
        ("4.5", '"Infinity"', "column rain: fill = inf"),
        ("2.5", "1e999", "deviation = inf"),
        ("2.5", "0", "deviation = 0.0: must be finite and > 0"),
        ("2.5", "2,5", "is not valid JSON .*line 1 column"),
        ("2.5", "null", r"encoding\.columns\.0\.deviation: Input should be a valid number"),
        ('"deviation"', '"devation"', "unknown field devation; .*deviation"),
        ('"fill"', '"mean"', "has mean twice"),
        ('"sand"', '"clay"', "column soil: has the category clay twice"),
        ('"sand"', '"sand","peat"', r"form.shape = \[3\]: its columns give \[4\]"),
        ('"soil"', '"rain"', "has the column rain twice"),
        ('"rice"', '"rice","rye"', "labels.num_outputs = 2: must be 3"),
        ('"rice"', '"oats"', "labels.classes: has oats twice"),
        ('"rice"', "7", "labels.classes: has texts and numbers"),
        ('"offsets":[]', '"offsets":[NaN,0]', "labels.offsets"),
    ],
)
def test_fault_is_named(tmp_path, old, new, fault):
    (tmp_path / "data.json").write_text(TEXT.replace(old, new, 1))
    with pytest.raises(BadInput, match=fault):
        read_given_schema(naming(tmp_path / "data.json"))


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_file_of_any_editor(tmp_path, encoding):
    (tmp_path / "data.json").write_text(TEXT, encoding=encoding)
    assert read_given_schema(naming(tmp_path / "data.json")).columns == SCHEMA.columns


def test_schema_of_another_task_is_refused():
    sizes = {"num_train": 9, "num_test": 1, "labels": LabelCounts(num_samples=9, shape=())}
    summary = DataSummary(is_local=True, fingerprint="", form=SampleForm(), label_kind="numbers", **sizes)
    with pytest.raises(BadInput, match="kind numbers, and the schema has 2 classes"):
        check_fit(summary, SCHEMA, Data())
