"""The verdicts of the benchmark of whole sweeps."""

import torch
from safetensors.torch import save_file

from benchmarks.studies import OURS, RELEASE, Measurement, compare, hash_of_parameters


def test_goals_are_medians_of_paired_ratios():
    measured = {
        OURS: [Measurement(cpu_s, 13, job_gb, parameters="a") for cpu_s, job_gb in ((3, 1), (7, 2), (9, 1))],
        RELEASE: [Measurement(cpu_s, 1, parameters=one) for cpu_s, one in ((10, "a"), (20, "b"), (10, "a"))],
        "loop": [Measurement(1, 10)] * 3,
        "vmap": [Measurement(1, 1)] * 3,
    }
    goals = [(goal.measured, goal.limit, goal.is_met) for goal in compare("clients", measured)]
    assert goals == [(1, 0, False), (0.35, 0.38, True), (1.3, 1.2, False), (2, 1.5, False)]


def test_hash_covers_only_the_values_of_final_models(tmp_path):
    (tmp_path / "checkpoints").mkdir()
    save_file({"x": torch.ones(2)}, tmp_path / "checkpoints" / "0.safetensors")
    assert hash_of_parameters(tmp_path) == ""
    hashes = []
    for value, run_id in ((0.0, "one"), (0.0, "another"), (-0.0, "one")):
        save_file({"x": torch.tensor([value])}, tmp_path / "0.safetensors", {"run_id": run_id})
        hashes.append(hash_of_parameters(tmp_path))
    assert hashes[0] == hashes[1] != hashes[2]
