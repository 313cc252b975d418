"""The verdicts of the benchmark of whole sweeps."""

import json
import subprocess
import sys

import pytest
import torch
from safetensors.torch import save_file

from benchmarks.studies import OURS, SUPPORT, Measurement, compare, compare_rings, hash_of_parameters


def test_goals_are_medians_of_paired_ratios():
    measured = {
        OURS: [Measurement(cpu_s, 13, gb, 0.8, "a") for cpu_s, gb in ((3, 1), (7, 2), (9, 1))],
        "0.7": [Measurement(cpu_s, 1, accuracy=0.9) for cpu_s in (10, 20, 10)],
        "0.8": [Measurement(5, 1, accuracy=0.8)] * 3,
        "loop": [Measurement(1, 13)] * 3,
        "threads": [Measurement(1, 10)] * 3,
        "vmap": [Measurement(1, 1)] * 3,
    }
    goals = [(round(goal.measured, 6), goal.limit, goal.is_met) for goal in compare("clients", measured)]
    assert goals[:4] == [(0.1, 0.02, False), (0.35, 0.38, True), (0, 0.02, True), (1.4, 1.03, False)]
    assert goals[4:] == [(0, 0, True), (1.3, 1.2, False), (2, 1.5, False)]
    measured[OURS][1].parameters = "b"
    assert [(goal.limit, goal.is_met) for goal in compare("clients", measured, at_once=True)[4:]] == [
        (0, False),
        (1.5, False),
    ]


def test_scaling_leaves_out_the_fixed_cost():
    short = [[Measurement(5)], [Measurement(80)]]
    goal = compare_rings(short, [[Measurement(5 + 64)], [Measurement(80 + 96)]])
    assert (goal.measured, goal.is_met) == (pytest.approx(1.5), False)
    assert not compare_rings(short, [[Measurement(5 + 64)], [Measurement(79)]]).is_met


@pytest.mark.processes
def test_usage_counts_a_process_that_outlives_its_command():
    orphan = "import os, time\nif not os.fork():\n    while time.process_time() < 0.3: pass"
    command = [sys.executable, SUPPORT / "tree_usage.py", sys.executable, "-c", orphan]
    assert json.loads(subprocess.check_output(command))["cpu_s"] >= 0.3


def test_hash_covers_only_the_values_of_final_models(tmp_path):
    (tmp_path / "checkpoints").mkdir()
    save_file({"x": torch.ones(2)}, tmp_path / "checkpoints" / "0.safetensors")
    assert hash_of_parameters(tmp_path) == ""
    hashes = []
    for value, run_id in ((0.0, "one"), (0.0, "another"), (-0.0, "one")):
        save_file({"x": torch.tensor([value])}, tmp_path / "0.safetensors", {"run_id": run_id})
        hashes.append(hash_of_parameters(tmp_path))
    assert hashes[0] == hashes[1] != hashes[2]
