"""The parts of a sweep on Ray that need no cluster; tests/coordinator/launch/test_ray.py has one."""

import shutil
from io import BytesIO
from zipfile import ZipFile

import pytest
import torch

import hearsay
from coordinator.launch.ray import link_files
from coordinator.launch.same_data import CurrentData
from hearsay.sweeps.points.point import Point
from hearsay.sweeps.points.ray_hosts import largest_memory_bytes, point_needs
from hearsay.sweeps.points.ray_task import RayPoint, run_point
from hearsay.sweeps.points.runner import finished
from tests.support.studies import write_study


@pytest.mark.processes
def test_run_from_a_node_counts_as_finished_here(tmp_path, monkeypatch):
    """The node has only the copies, of a file for each device and of the graph."""
    file = write_study(tmp_path / "study")
    for device in range(4):
        (file.parent / f"site-{device}").mkdir()
        shutil.copy(file.parent / "rows.csv", file.parent / f"site-{device}")
    (tmp_path / "edges.txt").write_text("0 1\n1 2\n2 3\n")
    settings = {"graph.kind": "edges", "graph.file": tmp_path / "edges.txt"}
    experiment = hearsay.load_experiment(
        file, settings | {"data.file": file.parent / "site-{device}/rows.csv"}
    )
    (tmp_path / "links").mkdir()
    link_files(experiment, tmp_path / "links", has_coordinator=False)
    shutil.copytree(tmp_path / "links", tmp_path / "node")
    file.parent.rename(tmp_path / "hidden")
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "")
    result = run_point(RayPoint(experiment, str(tmp_path / "node"), "out", True, 1, 0))
    (tmp_path / "hidden").rename(file.parent)
    assert result.failure == ""
    ZipFile(BytesIO(result.archive)).extractall(tmp_path / "point")
    assert finished(Point("", experiment, tmp_path / "point"), CurrentData()).rounds == 3
    assert str(tmp_path / "node") not in (tmp_path / "point" / "experiment.toml").read_text()


@pytest.mark.parametrize(
    ("settings", "nodes", "needs"),
    [
        ({}, [{"CPU": 8.0}], (1, 0)),
        ({}, [{"CPU": 8.0}, {"CPU": 2.0, "GPU": 1.0}], (1, 1)),
        ({"resources.gpus": "none", "runtime.torch_threads": 2}, [{"CPU": 8.0, "GPU": 1.0}], (2, 0)),
        ({"runtime.clock": "wall"}, [{"CPU": 8.0}], (6, 0)),
        ({"runtime.clock": "wall"}, [{"CPU": 4.0}], (4, 0)),
    ],
)
def test_resources_of_a_point(settings, nodes, needs):
    assert point_needs(hearsay.load_experiment({"devices": 6} | settings), nodes) == needs


@pytest.mark.parametrize(("cores", "num_gpus", "expected"), [(1, 0, 9), (2, 0, 5), (1, 1, 3)])
def test_memory_request_fits_a_node_that_can_run_the_point(cores, num_gpus, expected):
    nodes = [
        {"CPU": 1, "memory": 9},
        {"CPU": 4, "memory": 5},
        {"CPU": 4, "GPU": 1, "memory": 3},
        {"memory": 99},
    ]
    assert largest_memory_bytes(nodes, cores, num_gpus) == expected


def test_refusals(tmp_path):
    with pytest.raises(hearsay.BadInput, match="no node of this cluster has 4 CPUs"):
        point_needs(hearsay.load_experiment({"runtime.torch_threads": 4}), [{"CPU": 2.0}] * 3)
    with pytest.raises(hearsay.BadInput, match="a Python object runs only on"):
        hearsay.sweep({}, {"seed": [1]}, model=torch.nn.Linear(2, 2), launcher="ray", out=tmp_path / "a")
    with pytest.raises(hearsay.BadInput, match='expected "local" or "ray"'):
        hearsay.sweep({}, {"seed": [1]}, launcher="slurm", out=tmp_path / "a")
    assert not list(tmp_path.iterdir())
