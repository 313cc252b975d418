"""The model of a run with custom components works without the project in which it was trained."""

import shutil

import numpy as np
import pytest

from hearsay import load

EXPERIMENT = """\
devices = 2
rounds = 2
model.kind = "parts:build"
data = {kind = "table", file = "rows.npz", encoder = "parts:means"}
"""
PARTS = """\
from pathlib import Path
from torch import nn

def means(windows):
    return windows.mean(-1)

def build(sample_shape, num_classes):
    width = int(Path("width.txt").read_text())
    return nn.Sequential(nn.Linear(sample_shape[0], width), nn.Linear(width, num_classes))
"""


@pytest.mark.processes
def test_model_works_without_its_project(shell, tmp_path, capsys):
    project = tmp_path / "project"
    project.mkdir()
    x = np.random.default_rng(0).normal(size=(80, 3, 8))
    np.savez(project / "rows.npz", x=x, y=(x[:, 0].mean(-1) > 0).astype(int))
    for name, text in {"e.toml": EXPERIMENT, "parts.py": PARTS, "width.txt": "4"}.items():
        (project / name).write_text(text)
    code, _, stderr = shell("run", project / "e.toml", "--no-figure", "--out", project / "run")
    assert code == 0, stderr
    expected = load(project / "run").predict_proba(x)
    assert "cannot enter" not in capsys.readouterr().err

    copy = shutil.copytree(project / "run", tmp_path / "copy")
    shutil.rmtree(project)
    with pytest.raises(FileNotFoundError, match=r"width\.txt"):
        load(copy).model()
    (copy / "width.txt").write_text("4")
    np.testing.assert_array_equal(load(copy).predict_proba(x), expected)
    assert capsys.readouterr().err.count(f"look for their files in {copy}\n") == 1
