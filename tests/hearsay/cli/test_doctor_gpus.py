"""Verdicts of `hearsay doctor --gpus`; tests/runs/test_gpu_runs.py has its runs."""

import json
from dataclasses import replace
from importlib.metadata import version

import numpy as np
import pytest

from coordinator.launch.resources.gpus import Gpu, Seen
from coordinator.launch.resources.programs import Answer
from hearsay.cli.app import app
from hearsay.doctor import doctor, gpu_runs
from protocol.errors import EXIT_BAD_INPUT, RunError
from tests.support.rendering import SURVEY

HANGS = RunError("timed out")
GREEN = dict.fromkeys(("cpu", "gpu 0", "gpu 1", "cnn"), "green")
NO_NCCL = {"cpu": "green", "nccl": "yellow"}
WITH_CUDA = SURVEY.model_copy(update={"torch_cuda": "13.0", "torch_nccl": "2.30.7"})


@pytest.fixture
def examine(monkeypatch, capsys):
    """Return a function that returns the findings by check, and the runs.

    Its results have the error of a run, or the shift of one parameter, by the run's GPUs. A shift of the CNN
    applies to its first run.
    """

    def examine(num_gpus, results, survey=WITH_CUDA):
        runs = []

        def train(run, _):
            key = "no p2p" if run.disables_p2p else "cnn" if "cnn" in run.model else run.gpus
            result = 0 if run in runs else results.get(key, 0)
            runs.append(run)
            if isinstance(result, RunError):
                raise result
            return np.array([1] * run.devices + [2 + result], np.float32), 0.012

        gpus = tuple(Gpu(k, f"GPU-{k}", 2**33, 2**33, "A card") for k in range(num_gpus))
        answers = {"device": Answer(0, survey.model_dump_json(), "")}
        monkeypatch.setattr(doctor, "query_gpus", lambda *_: Seen(driver="580.0"))
        monkeypatch.setattr(doctor, "tried", lambda _, listed, *__: replace(listed, gpus=gpus))
        monkeypatch.setattr(doctor, "ask_with_survey", lambda *_: answers)
        monkeypatch.setattr(gpu_runs, "_train", train)
        with pytest.raises(SystemExit) as end:
            app(["doctor", "--gpus", "--json"])
        findings = {one["check"]: one for one in json.loads(capsys.readouterr().out)["findings"]}
        assert (end.value.code or 0) == any(one["status"] == "red" for one in findings.values())
        return findings, runs

    return examine


@pytest.mark.parametrize(
    ("num_gpus", "results", "statuses"),
    [
        (0, {}, {"gpus": "red"}),
        (1, {(): HANGS}, {"cpu": "red"}),
        (1, {(0,): 5e-5}, NO_NCCL | {"gpu 0": "green", "cnn": "green"}),
        (1, {"cnn": 1e-6}, NO_NCCL | {"gpu 0": "green", "cnn": "red"}),
        (2, {}, GREEN | {"nccl": "green"}),
        (2, {(0, 1): HANGS}, GREEN | {"nccl": "red", "nccl, no p2p": "green"}),
        (2, {(0,): np.nan, (1,): -2e-4}, NO_NCCL | {"gpu 0": "red", "gpu 1": "red"}),
        (3, {(1,): HANGS, (0, 1): HANGS}, GREEN | {"gpu 1": "red", "gpu 2": "green", "nccl": "green"}),
    ],
)
def test_verdicts(examine, num_gpus, results, statuses):
    findings, _ = examine(num_gpus, results)
    assert findings.pop("versions")["found"].startswith(f"hearsay {version('hearsay')}")
    assert {check: one["status"] for check, one in findings.items()} == statuses
    assert all("12 ms per round" in one["found"] for one in findings.values() if one["status"] == "green")


def test_versions_and_all_pairs(examine):
    findings, runs = examine(4, {})
    assert f"torch {version('torch')}" in findings["versions"]["found"]
    assert "CUDA 13.0, NCCL 2.30.7, driver 580.0" in findings["versions"]["found"]
    assert runs[-1] == gpu_runs.GpuCheck((0, 1, 2, 3), "nccl", devices=4)


@pytest.mark.parametrize(("retry", "advice"), [(0, "export NCCL_P2P_DISABLE=1"), (HANGS, "use zmq")])
def test_advice_follows_the_retry(examine, retry, advice):
    findings, _ = examine(2, {(0, 1): HANGS, "no p2p": retry})
    assert findings["nccl"]["remedy"].startswith(advice)


def test_old_driver_needs_no_run(examine):
    findings, runs = examine(2, {}, WITH_CUDA.model_copy(update={"why_no_gpus": "it is too old; update it"}))
    assert (findings["gpus"]["found"], findings["gpus"]["remedy"], runs) == ("it is too old", "update it", [])


def test_takes_no_experiment(capsys):
    with pytest.raises(SystemExit) as end:
        app(["doctor", "--gpus", "--set", "devices=3"])
    assert end.value.code == EXIT_BAD_INPUT
    assert capsys.readouterr().err.startswith("hearsay: --gpus: has its own experiment; ")
