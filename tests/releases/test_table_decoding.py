"""A run whose table release 0.3 decoded otherwise predicts and resumes as it did.

The table has a stray quotation mark, durations in days, and features and labels that float32 blurs.
"""

import json
import shutil
from pathlib import Path

import pytest

import hearsay
from coordinator.launch.same_data import refuse_other_data
from node.commands.describe import fingerprints


@pytest.fixture
def folder(tmp_path):
    copy = shutil.copytree(Path(__file__).with_name("stored") / "format3/decoding", tmp_path / "decoding")
    file = copy / "run/experiment.toml"
    file.write_text(file.read_text().replace('"/tmp/study', f'"{tmp_path}'))
    return copy / "run"


def test_predictions_and_data_are_the_same(folder, monkeypatch):
    run = hearsay.load(folder)
    rows = {"carrier_hz": [2440000100, 2439999800], "uptime": ["1 days 01:00:00", "2 days 01:00:00"]}
    assert run.predict(rows) == pytest.approx([94.248215, 93.83647])
    monkeypatch.setattr("coordinator.launch.same_data.fingerprints", fingerprints)  # without a process
    refuse_other_data(folder, run.experiment, are_here=True)


@pytest.mark.processes
def test_further_rounds_are_the_same(shell, folder):
    code, _, stderr = shell("resume", folder, "--rounds", "4", "--no-figure")
    assert code == 0, stderr
    assert json.loads((folder / "summary.json").read_text())["score_mean"] == pytest.approx(
        0.659916, rel=1e-3
    )
