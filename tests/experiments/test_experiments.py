"""Experiment files in the repository."""

import pytest

from coordinator.network.connectivity import connecting_radius_m
from coordinator.network.graphs import build
from coordinator.network.network import lay_out
from protocol.experiment.files.toml_file import load, load_stages
from tests.support import ROOT

FILES = sorted({file.resolve() for file in (ROOT / "experiments").rglob("*.toml")})  # links are former names


def test_experiments_exist():
    assert FILES


@pytest.mark.parametrize("file", FILES, ids=lambda file: file.stem)
def test_experiment_loads(file):
    for stage, experiment in (load_stages(file) or {"": load(file)}).items():
        assert experiment.name == f"{file.stem}-{stage}".rstrip("-")
        lay_out(experiment)


@pytest.mark.parametrize("name", ["quickstart", "over-the-air", "retransmissions"])
def test_graph_connects_any_number_of_devices(name):
    [file] = (file for file in FILES if file.stem == name)
    experiment = load(file)
    positions = experiment.graph.model_copy(
        update={"kind": "ring"}
    )  # a ring is connected whatever the radius
    for number in (*range(2, 65), 128, 256, 512, 1024):
        needed_m = connecting_radius_m(build(positions, number, seed=experiment.seed))
        assert needed_m <= experiment.graph.radius_m, number
