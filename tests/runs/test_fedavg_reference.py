"""A published run of FedAvg, replayed with its own random draws.

Wang et al., "Federated Learning with Fair Averaging", IJCAI 2021: three devices, each with one class of
Fashion-MNIST. The commit with the authors' records has no licence, so they are not part of this project.
"""

import numpy as np
import pandas as pd
import pytest

from hearsay import load
from tests.support import ROOT

REFERENCE = ROOT.parent / "shared/references/fedavg"

pytestmark = [
    pytest.mark.release,
    pytest.mark.optional,
    pytest.mark.processes,
    pytest.mark.skipif(not REFERENCE.is_dir(), reason=f"the records of the run are not in {REFERENCE}"),
]


def test_losses_and_accuracies_are_the_published_ones(hearsay, real_folder, monkeypatch):
    monkeypatch.setenv("HEARSAY_DATA", str(real_folder))
    run = hearsay(REFERENCE / "clothes.toml", "resources.gpus=none")
    code, _, stderr = run.finish()
    assert code == 0, stderr
    ours = load(run.out).rounds.groupby("round")[["loss", "accuracy"]].mean()
    theirs = pd.read_csv(REFERENCE / "expected.csv").query("record == 0")
    assert len(ours) == len(theirs) == 200
    np.testing.assert_allclose(ours["loss"], theirs["train_loss"], rtol=0, atol=1e-6)
    np.testing.assert_allclose(ours["accuracy"], theirs["accuracy"], rtol=0, atol=0.5 / 2100)  # half an image
