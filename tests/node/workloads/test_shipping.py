"""An export predicts without Hearsay as `predict` does, and has neither rows nor paths."""

import json
import runpy
import shutil
import zipfile
from csv import DictReader
from pathlib import Path

import numpy as np
import pandas as pd
import pytest
import torch
from torch import nn

import hearsay
from node.workloads.shipping.program import Deciding, Untraceable, save_onnx, save_program
from node.workloads.tables.table import encode_rows
from protocol.data.columns import Column
from protocol.data.labels import LabelCode
from protocol.data.schema import SampleForm, Schema
from protocol.data.stored import read_schema, with_decoding
from protocol.experiment.sections.learning import Model
from tests.simulation.hospitals import Hospitals
from tests.support import ROOT
from tests.support.dictionaries import write_dictionary

MARK = 77.125


def visits(seed):
    """Return rows with numbers, gaps, categories and dates, of which one in eight is ill."""
    draw = np.random.default_rng(seed)
    rows = pd.DataFrame(
        {"age": draw.normal(60, 12, 200).round(1), "ward": draw.choice(["North", "south"], 200)}
    )
    rows["day"] = (pd.Timestamp("2024-01-01") + pd.to_timedelta(draw.integers(0, 700, 200), "D")).astype(str)
    rows["cost"] = (2.44e9 + rows.age + draw.normal(0, 3, 200)).round(1)
    rows["outcome"] = np.where(rows.age + draw.normal(0, 8, 200) > 76, "ill", "well")
    rows.loc[0, "age"] = MARK
    return rows.astype({"age": object}).mask((rows.index == 1)[:, None] & (rows.columns == "age"), "?")


def trained(folder, **settings):
    sites = Hospitals(folder)
    for site in range(2):
        sites.write(site, visits(site).to_dict("records"))
    training = {"optimiser": "adamw", "learning_rate": 0.03, "local_steps": 10}
    sites.run(model={"kind": "tabular", "hidden": [8]}, training=training, **settings)
    visits(2).to_csv(folder / "new.csv", index=False)
    return hearsay.load(sites.folders[0])


def labels_of_example(exported, file):
    with file.open(newline="") as rows:
        return runpy.run_path(str(exported / "example.py"))["predict"](list(DictReader(rows)))


def content_of(folder):
    parts = [file.read_bytes() for file in folder.iterdir() if file.name != "example.py"]
    with zipfile.ZipFile(folder / "model.pt2") as archive:
        return b"".join([*parts, *map(archive.read, archive.namelist())])


@pytest.mark.filterwarnings("ignore:.*missing cells")
@pytest.mark.parametrize("model_format", ["auto", pytest.param("onnx", marks=pytest.mark.optional)])
def test_a_table_with_balanced_decisions(tmp_path, capsys, model_format):
    if model_format == "onnx":
        pytest.importorskip("onnxruntime")
    run = trained(tmp_path, data={"ignore": ["cost"]}, task={"decision_rule": "balanced"})
    exported = run.save_model(tmp_path / "model", 0, model_format=model_format)
    assert (exported / "model.onnx").exists() == (model_format == "onnx")
    expected = run.predict(tmp_path / "new.csv")
    assert labels_of_example(exported, tmp_path / "new.csv") == list(expected)
    assert (run.predict_proba(tmp_path / "new.csv").idxmax(axis=1) != expected).any()  # the rule matters
    assert len(json.loads((exported / "columns.json").read_text())["decision_offsets"]) == 2
    assert "hearsay" not in (exported / "example.py").read_text().partition('"""\n\nimport')[2]

    content = content_of(exported)
    age = json.loads((exported / "columns.json").read_text())["columns"][0]
    row = np.float32([MARK, (MARK - age["mean"]) / age["deviation"]])
    for secret in (*(one.tobytes() for one in row), bytes(tmp_path), bytes(ROOT), b"site-packages"):
        assert secret not in content


def test_the_example_names_the_fault_of_a_file(tmp_path, capsys, monkeypatch):
    example = trained(tmp_path, data={"ignore": ["cost"]}).save_model(tmp_path / "model", 0) / "example.py"
    file = tmp_path / "rows.csv"
    monkeypatch.setattr("sys.argv", ["example.py", str(file)])
    faults = {
        "age;ward;day\n61;south;2024-03-01\n": "the first line must name the column age once, between commas",
        "": "the first line must name the column age",
        "ward,day,age\nsouth,2024-03-01,61,5\n": "row 1 has 4 cells, but the header has 3",
        "age,ward,day\n61,south,2024-03-01\n61 y,south,2024-03-01\n": "row 2, column age: could not convert",
        "age,ward,day\n61,south,1.3.2024\n": "row 1, column day: ",
        'age,ward,day,note\n61,south,2024-03-01,"see\n62,south,2024-03-01,\n': "unexpected end of data",
    }
    capsys.readouterr()
    for content, fault in faults.items():
        file.write_text(content)
        with pytest.raises(SystemExit) as caught:
            runpy.run_path(str(example), run_name="__main__")
        printed = capsys.readouterr()
        assert caught.value.code == 2
        assert printed.err.startswith(f"{file}: {fault}")
        assert (printed.out, printed.err.count("\n")) == ("", 1)

    for num_rows in (0, 2):
        file.write_text("age, ward, day\n" + "30, south, 2024-03-01\n \n" * num_rows)
        runpy.run_path(str(example), run_name="__main__")
        assert capsys.readouterr().out == "well\n" * num_rows


def test_the_example_reads_cells_as_training_does(tmp_path):
    column = Column(name="x", kind="numbers", fill=7.0).model_dump(mode="json")
    (tmp_path / "columns.json").write_text(json.dumps({"columns": [column], "match_case": False}))
    example = runpy.run_path(shutil.copy(ROOT / "node/workloads/shipping/example.py", tmp_path))

    def read(cell, decimal):
        return example["features"](cell, column | {"missing": ["-999", "none"], "decimal": decimal})[0]

    assert [read(cell, "auto") for cell in ("True", "false", "-999.00", "none", "1.5")] == [1, 0, 7, 7, 1.5]
    assert [read(cell, ",") for cell in ("61,5", "1.234", "1.234.567,5")] == [61.5, 1234, 1234567.5]
    for cell in ("61.5", "0.125", "1.2345"):
        with pytest.raises(ValueError, match="has a point, but training had decimal commas"):
            read(cell, ",")
    (tmp_path / "rows.csv").write_text('x\n1\n""\n\n2\n')
    assert [row["x"] for row in example["read"](tmp_path / "rows.csv")] == ["1", "", "2"]


@pytest.mark.filterwarnings("ignore:.*missing cells")
def test_a_regression_keeps_the_digits_of_large_labels(tmp_path):
    run = trained(tmp_path, data={"label": "cost", "ignore": []}, task={"kind": "regression"})
    found = labels_of_example(run.save_model(tmp_path / "model", 0), tmp_path / "new.csv")
    np.testing.assert_allclose(found, run.predict(tmp_path / "new.csv"), rtol=0, atol=1e-3)


def of_images(module):
    schema = Schema(
        form=SampleForm(shape=(1, 4, 4)), labels=LabelCode(kind="classes", num_outputs=3), num_train=9
    )
    return Deciding(module, Model(), schema, ())


def convolutional():
    return nn.Sequential(nn.Conv2d(1, 2, 3), nn.BatchNorm2d(2), nn.Dropout(), nn.Flatten(), nn.Linear(8, 3))


def test_a_model_of_images_takes_any_batch_size(tmp_path):
    module = convolutional()
    save_program(of_images(module), tmp_path)
    images = torch.rand(33, 1, 4, 4)
    labels, probabilities = torch.export.load(tmp_path / "model.pt2").module()(images)
    torch.testing.assert_close(probabilities, module.eval()(images).softmax(1))
    assert torch.equal(labels, probabilities.argmax(1))
    assert bytes(Path(__file__).parent) not in content_of(tmp_path)


@pytest.mark.optional
@pytest.mark.parametrize("build", [convolutional, lambda: Squeezing(4, 3)], ids=["plain", "squeezing"])
def test_a_model_of_images_in_onnx(tmp_path, build):
    runtime = pytest.importorskip("onnxruntime")
    module = build()
    save_onnx(of_images(module), tmp_path)
    images = torch.rand(33, 1, 4, 4)
    [found] = runtime.InferenceSession(tmp_path / "model.onnx").run(
        ["probabilities"], {"inputs": images.numpy()}
    )
    np.testing.assert_allclose(found, module.eval()(images).softmax(1).detach(), atol=1e-6)


class Squeezing(nn.Linear):
    """It removes all axes of size 1, and then needs that of the batch."""

    def forward(self, x):
        return super().forward(x.mean(3, keepdim=True).squeeze()).log_softmax(1)


def test_a_model_that_squeezes_takes_one_sample(tmp_path):
    module = Squeezing(4, 3)
    save_program(of_images(module), tmp_path)
    images = torch.rand(3, 1, 4, 4)
    _, probabilities = torch.export.load(tmp_path / "model.pt2").module()(images[:1])
    torch.testing.assert_close(probabilities, module(images)[:1].exp())


class Branching(nn.Linear):
    """Its path depends on the values of its inputs."""

    def forward(self, x):
        return super().forward(x.flatten(1) if x.sum() > 0 else -x.flatten(1))


class Counting(nn.Linear):
    """It has a state outside its tensors, which a trace takes for a constant."""

    num_calls = 0

    def forward(self, x):
        Counting.num_calls += 1
        return super().forward(x.flatten(1)) * Counting.num_calls


@pytest.mark.parametrize("kind", [Branching, Counting])
def test_a_model_that_cannot_be_traced_leaves_no_program(tmp_path, capsys, kind):
    with pytest.raises(Untraceable):
        save_program(of_images(kind(16, 3)), tmp_path)
    assert not list(tmp_path.iterdir())
    assert not capsys.readouterr().err


class Centring(nn.Linear):
    """It keeps the first row of a table in a plain attribute."""

    def __init__(self, table):
        super().__init__(16, 3)
        self.centre = table[0]

    def forward(self, x):
        return super().forward(x.flatten(1) - self.centre)


def test_a_slice_does_not_bring_its_table(tmp_path):
    table = torch.rand(100, 16)
    save_program(of_images(Centring(table)), tmp_path)
    content = content_of(tmp_path)
    assert table[0].numpy().tobytes() in content
    assert table[90].numpy().tobytes() not in content


def test_the_example_reads_declared_codes_and_formats(tmp_path):
    fields = [
        {
            "name": "age",
            "type": "number",
            "constraints": {"minimum": 0, "maximum": 120},
            "missingValues": ["-9"],
        },
        {"name": "smokes", "type": "boolean"},
        {
            "name": "seen",
            "type": "datetime",
            "constraints": {"minimum": "2024-01-01", "maximum": "2024-03-01"},
        },
        {"name": "outcome", "type": "string", "constraints": {"enum": ["well", "ill"]}},
    ]
    rows = [
        {
            "age": -9 if k % 7 == 0 else 30 + k,
            "smokes": k % 2,
            "seen": f"2024-02-{1 + k % 28:02}T08:00:00+09:00",
        }
        | {"outcome": ("well", "ill")[k % 2]}
        for k in range(60)
    ]
    sites = Hospitals(tmp_path)
    write_dictionary(sites.hub / "dictionary.json", fields)
    for site in range(2):
        file = sites.write(site, rows)
    sites.run(data={"schema_from": "dictionary.json", "ignore": []})
    run = hearsay.load(sites.folders[0])
    example = runpy.run_path(str(run.save_model(tmp_path / "model", 0) / "example.py"))
    columns = example["DESCRIBED"]["columns"]
    found = [[x for one in columns for x in example["features"](str(row[one["name"]]), one)] for row in rows]
    schema = read_schema(run.folder)
    expected, _ = encode_rows(file, schema.columns, with_decoding(run.experiment.data, schema))
    np.testing.assert_allclose(found, expected, atol=1e-5)
