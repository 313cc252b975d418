"""A run whose table an earlier release decoded otherwise predicts and resumes as it did.

That of 0.3 has a stray quotation mark, durations in days, and features and labels that float32 blurs.
"""

import json
import shutil
from pathlib import Path

import pytest

import hearsay
from coordinator.launch.same_data import refuse_other_data
from node.commands.describe import fingerprints
from node.commands.predict import write_prediction
from protocol.wire.node_calls import PredictionRequest


def restored(name, tmp_path):
    copy = shutil.copytree(Path(__file__).with_name("stored") / name, tmp_path / Path(name).name)
    file = copy / "run/experiment.toml"
    file.write_text(file.read_text().replace('"/tmp/study', f'"{tmp_path}'))
    return copy / "run"


@pytest.fixture
def folder(tmp_path):
    return restored("format3/decoding", tmp_path)


def test_predictions_and_data_are_the_same(folder, monkeypatch):
    run = hearsay.load(folder)
    rows = {"carrier_hz": [2440000100, 2439999800], "uptime": ["1 days 01:00:00", "2 days 01:00:00"]}
    assert run.predict(rows, 0) == pytest.approx([94.248215, 93.83647])
    monkeypatch.setattr("coordinator.launch.same_data.fingerprints", fingerprints)  # without a process
    refuse_other_data(folder, run.experiment, are_here=True)


@pytest.mark.processes
def test_further_rounds_are_the_same(shell, folder):
    code, _, stderr = shell("resume", folder, "--rounds", "4", "--no-figure")
    assert code == 0, stderr
    assert json.loads((folder / "summary.json").read_text())["score_mean"] == pytest.approx(
        0.659916, rel=1e-3
    )


@pytest.mark.processes
def test_final_semicolons_and_lists_are_read_as_by_release_0_4(shell, tmp_path, capsys):
    """The custom model has no inputs for the lists, and the categories end in a semicolon."""
    folder = restored("format4/row-ends", tmp_path)
    code, _, stderr = shell("resume", folder, "--rounds", "4", "--no-figure")
    assert code == 0, stderr
    (rows := tmp_path / "rows.txt").write_text((folder.parent / "log.csv").read_text().replace(",", ":"))
    write_prediction(
        PredictionRequest(
            run_dir=str(folder), device=0, file=str(rows), out="", probabilities=True, separator=":"
        )
    )
    found = [float(line.split(",")[1]) for line in capsys.readouterr().out.splitlines()[1:3]]
    assert found == pytest.approx([0.5466363, 0.6662877], rel=1e-4)
