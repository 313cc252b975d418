"""Verdicts of `hearsay doctor --gpus`; tests/runs/test_gpu_runs.py has its runs."""

import json

import numpy as np
import pytest

from coordinator.launch.resources.gpus import Gpu, Seen
from hearsay.cli.app import app
from hearsay.cli.doctor import doctor, gpu_runs
from protocol.errors import EXIT_BAD_INPUT, RunError

HANGS = RunError("timed out")
GREEN = {"gpu 0": "green", "gpu 1": "green"}


@pytest.mark.parametrize(
    ("num_gpus", "results", "statuses"),
    [
        (0, {}, {"gpus": "red"}),
        (1, {'"none"': HANGS}, {"cpu": "red"}),
        (1, {"[0]": 5e-5}, {"gpu 0": "green", "nccl": "yellow"}),
        (2, {}, GREEN | {"nccl": "green"}),
        (2, {"[0, 1]": HANGS}, GREEN | {"nccl": "red"}),
        (2, {"[0]": np.nan, "[1]": -2e-4}, {"gpu 0": "red", "gpu 1": "red", "nccl": "yellow"}),
        (3, {"[1]": HANGS, "[0, 1]": HANGS}, GREEN | {"gpu 1": "red", "gpu 2": "green", "nccl": "green"}),
    ],
)
def test_verdicts(monkeypatch, capsys, num_gpus, results, statuses):
    """results: by the GPUs of a run, its error or the shift of one parameter."""

    def train(gpus, *_):
        if isinstance(result := results.get(gpus, 0), RunError):
            raise result
        return np.array([1, 2 + result], np.float32)

    gpus = tuple(Gpu(k, f"GPU-{k}", "580.0", 2**33, 2**33, "A card") for k in range(num_gpus))
    monkeypatch.setattr(doctor, "query_gpus", lambda *_: Seen(gpus))
    monkeypatch.setattr(gpu_runs, "_train", train)
    with pytest.raises(SystemExit) as end:
        app(["doctor", "--gpus", "--json"])
    findings = json.loads(capsys.readouterr().out)["findings"]
    assert {one["check"]: one["status"] for one in findings} == statuses
    assert (end.value.code or 0) == ("red" in statuses.values())


def test_takes_no_experiment(capsys):
    with pytest.raises(SystemExit) as end:
        app(["doctor", "--gpus", "--set", "devices=3"])
    assert end.value.code == EXIT_BAD_INPUT
    assert capsys.readouterr().err.startswith("hearsay: --gpus: has its own experiment; ")
