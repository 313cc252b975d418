"""The examples for trainers, in rehearsed runs; tests/runs/test_own_loop.py launches the plain loop."""

from functools import partial

import pytest
import torch

from node.script.shard_record import Position, shard_record
from protocol.experiment.files.toml_file import load
from protocol.experiment.sharding import Sharding
from tests.support import ROOT
from tests.support.rehearsal import rehearse

FOLDER = ROOT / "examples/script"


@pytest.mark.parametrize("file", sorted(FOLDER.glob("*.py")), ids=lambda file: file.stem)
def test_the_guide_shows_the_tested_code(file):
    assert file.read_text().partition("\n\n")[2] in (ROOT / "docs/scripts.md").read_text(encoding="utf-8")


@pytest.mark.long
@pytest.mark.filterwarnings("ignore")
@pytest.mark.parametrize("library", ["transformers", "lightning"])
def test_a_trainer_learns_digits_that_its_shard_lacks(library, tmp_path, monkeypatch):
    module = pytest.importorskip(library)
    if library == "lightning":  # two trainers in one process cannot both show a progress bar
        monkeypatch.setattr(module, "Trainer", partial(module.Trainer, enable_progress_bar=False))
    monkeypatch.chdir(tmp_path)
    experiment = load(FOLDER / "network.toml", ["devices=2"])

    def script(device):
        torch.manual_seed(0)
        shard_record().joined = Position(device, Sharding.of(experiment))  # threads share their environment
        exec((FOLDER / f"train_{library}.py").read_text(), {"__name__": __name__})  # noqa: S102

    for reports in rehearse(experiment, script=script).reports.values():
        assert [one.metrics["accuracy"] for one in reports if one.metrics][-1] > 0.85
        assert [line for one in reports for line in one.warnings] == []
