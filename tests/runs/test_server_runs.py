"""Runs with a server: devices that die, and statistics of BatchNorm."""

import json

import numpy as np
import pytest
import tomli_w
from safetensors.numpy import load_file

from hearsay import load
from node.control.control import REPORT_WALL_S
from protocol.experiment.participation import chosen
from tests.support.quadratic import QUADRATIC
from tests.support.runs import events, parameters
from tests.support.server_runs import minimum

pytestmark = [pytest.mark.processes, pytest.mark.long]

SCAFFOLD = ("aggregation.kind=server", "aggregation.participation=0.5", "aggregation.correction=scaffold")


def with_kill(file, text, device, round_):
    # Reports in quick succession wait for each other; after a slow round the log has all earlier ones.
    slow = {"kind": "slow", "devices": [device], "round": round_ - 1, "wall_s": 2 * REPORT_WALL_S}
    kill = {"kind": "kill", "devices": [device], "round": round_}
    file.write_text(text + tomli_w.dumps({"fault": [slow, kill]}))
    return file


def test_after_the_death_of_the_server_all_resume_bit_for_bit(hearsay, small):
    settings = ("rounds=16", "runtime.checkpoint_every=5", "codec.kind=int8", "radio.arq=selective_repeat")
    file = with_kill(small, small.read_text(), 0, 12)
    run = hearsay(file, *SCAFFOLD, *settings, options=("--json", "--compare", "faultless"))
    code, stdout, stderr = run.finish()
    assert code == 0, stderr
    assert "device 0: killed by SIGKILL; all devices start again" in stderr
    assert [0 < event["round"] <= 10 for event in run.events("resumed")] == [True]
    found, expected = run.parameters(), parameters(run.out / "compare/faultless")
    assert all(np.array_equal(found[name], expected[name]) for name in expected)
    summary = json.loads(stdout)
    assert summary["air_s"] == summary["compare"]["faultless"]["air_s"]
    [*_, last] = (report for report in events(run.out, "report") if report["device"] == 0)
    assert summary["score_mean"] == last["metrics"]["accuracy"]
    model, mean = (load(run.out).model(device).state_dict() for device in (0, "mean"))
    assert all(model[name].equal(mean[name]) for name in model)


def test_after_the_death_of_an_edge_server_all_resume_bit_for_bit(hearsay, small):
    settings = ("method=hierfavg", "aggregation.cluster_rounds=3", "rounds=16", "runtime.checkpoint_every=5")
    run = hearsay(with_kill(small, small.read_text(), 1, 12), *settings, options=("--compare", "faultless"))
    code, _, stderr = run.finish()
    assert code == 0, stderr
    assert len(run.events("resumed")) == 1
    np.testing.assert_equal(run.parameters(), parameters(run.out / "compare/faultless"))
    first, second, mean = (load(run.out).model(device).state_dict() for device in (0, 1, "mean"))
    assert not all(first[name].equal(second[name]) for name in first)  # one round after their average
    assert all(mean[name].allclose((first[name] + second[name]) / 2, atol=1e-6) for name in first)


@pytest.mark.parametrize(
    ("returns", "policy"),
    [(True, "none"), (False, "none"), (True, "random")],
    ids=["returns", "stays dead", "returns under a policy"],
)
def test_scaffold_finds_the_minimum_of_the_clients_that_live(simulated, tmp_path, returns, policy):
    file = with_kill(tmp_path / "quadratic.toml", QUADRATIC.read_text(), 3, 10)
    settings = ("devices=4", "data.num_samples=4", "rounds=120", "training.local_steps=5")
    run = simulated(
        *SCAFFOLD, *settings, f"runtime.restarts={int(returns)}", f"policy.kind={policy}", file=file
    )
    assert (len(run.events("died")), len(run.events("returned"))) == (1, returns)
    assert run.summary["devices_lost"] == ([] if returns else [3])
    expected = minimum(load(run.out).experiment, None if returns else [0, 1, 2])
    np.testing.assert_allclose(run.parameters()["device-0.safetensors"], expected, atol=1e-4)


BATCH_NORM = """\
import torch
from torch import nn

import hearsay


def data(device):
    x = torch.tensor([[device - 1.0], [device + 1.0]]).repeat(10 * (device + 1), 1)
    return hearsay.Dataset(x, torch.arange(len(x)) % 2, x, torch.arange(len(x)) % 2)


def model():
    return nn.Sequential(nn.BatchNorm1d(1, momentum=1.0), nn.Linear(1, 2))
"""


def test_running_statistics_are_the_mean_of_the_chosen_by_their_samples(hearsay, tmp_path):
    (tmp_path / "parts.py").write_text(BATCH_NORM)
    file = tmp_path / "own.toml"
    file.write_text('devices = 3\nrounds = 2\ndata.kind = "parts:data"\nmodel.kind = "parts:model"\n')
    settings = ("training.device_weights=samples", "training.batch_size=60", "radio.kind=ideal")
    run = hearsay(file, *SCAFFOLD, *settings)
    code, _, stderr = run.finish()
    assert code == 0, stderr
    experiment = load(run.out).experiment
    last = np.array(chosen(experiment, 1))
    found = load_file(run.out / "device-0.safetensors")["0.running_mean"]
    assert found == pytest.approx(np.average(last, weights=last + 1), abs=1e-6)
    evaluating = {
        report["device"] for report in run.events("report") if report["round"] and report["metrics"]
    }
    assert evaluating == {0, 1, 2}  # each has a test set of its own
