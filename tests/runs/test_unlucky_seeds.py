"""Studies and runs with seeds whose first draws are unusable."""

import json

import pytest

from protocol.errors import BadInput
from protocol.experiment.files.toml_file import load
from protocol.radio.hardware import fleet

RANGE = "budget.joules={low=1e-9, high=0.5}"
SPLIT = """
import numpy as np

def split(labels, num_devices, seed):
    return np.array_split(np.arange(num_devices if seed == 7 else len(labels)), num_devices)
"""


@pytest.mark.processes
def test_tuned_sweep_of_a_new_project(commands, tmp_path):
    assert commands.run("init", tmp_path).returncode == 0
    out = tmp_path / "sweep"
    done = commands.run(
        *("sweep", tmp_path / "experiment.toml", "seed=14", "--tune", "training.learning_rate=0.03,0.1"),
        *("--set", "rounds=1", "--set", "training.local_steps=1", "--set", "model.kind=mlp"),
        *("--set", "devices=4", "--out", out),
    )
    assert done.returncode == 0, done.stderr
    summaries = {file: json.loads(file.read_text()) for file in out.rglob("summary.json")}
    repairs = {summary["graph_repair"] for summary in summaries.values()} - {""}
    assert len(summaries) == 7
    assert any("seed 14 " in line for line in repairs)
    assert any("seed 100000" in line for line in repairs)
    assert [done.stderr.count(line) for line in repairs] == [1] * len(repairs)
    assert all(one["graph_repair"] in ("", *one["warnings"]) for one in summaries.values())


@pytest.mark.processes
def test_redrawn_partition_gets_one_line(commands, small, tmp_path):
    (tmp_path / "lab.py").write_text(SPLIT)
    settings = ("--set", "data.partition=lab:split", "--set", "resources.devices_per_process=2")
    plan = commands.run("plan", small, *settings, "--set", "seed=7")
    run = commands.run(
        "run", small, *settings, "--set", "seed=7", "--json", "--no-figure", "--out", tmp_path / "a"
    )
    assert run.returncode == 0, run.stderr
    [line] = (line for line in json.loads(run.stdout)["warnings"] if "drawn again" in line)
    assert line.startswith("data.partition = lab:split: the draw of seed 7 ")
    assert run.stderr.count(line) == " ".join((plan.stdout + plan.stderr).split()).count(line) == 1


def poorest(small, seed):
    """Return the smallest budget that a seed draws, and its device."""
    budgets_j = [one.budget_j for one in fleet(load(small, [RANGE, f"seed={seed}"]))]
    return min(budgets_j), budgets_j.index(min(budgets_j))


def test_device_whose_drawn_budget_pays_no_round_leaves(simulated, planned, small):
    (_, device), seed = min((poorest(small, seed), seed) for seed in range(200))
    with pytest.raises(BadInput, match="add at least"):
        planned(f"budget.joules={poorest(small, seed)[0]}")
    summary = simulated(RANGE, f"seed={seed}").summary
    assert summary["valid"]
    assert device in summary["devices_left"]
    assert any(f"device {device} never contributed" in line for line in summary["warnings"])
