"""A point starts again if its continued run might differ from a new one."""

from types import SimpleNamespace

import pytest

import hearsay
from coordinator.control.interrupt import Interrupt
from coordinator.results.folder.run_folder import store_experiment
from hearsay.sweeps.points import runner
from hearsay.sweeps.points.extension import why_start_again
from hearsay.sweeps.points.point import Point
from hearsay.sweeps.points.ray_hosts import RayHosts
from protocol.host.storage.run_files import checkpoint_file
from protocol.stored.version import write_format
from tests.support.fake_runs import summary


def stored_point(small, settings, saved_round=6):
    """Return a point of six rounds whose folder has empty checkpoints."""
    point = Point("first", hearsay.load_experiment(small, settings), small.with_name("run"))
    (point.folder / "checkpoints").mkdir(parents=True)
    write_format(point.folder)
    store_experiment(point.folder, point.experiment, "r")
    for device in range(4):
        checkpoint_file(point.folder, device, saved_round).touch()
    return point


@pytest.mark.parametrize(
    ("settings", "saved_round", "ending", "says"),
    [
        ({}, 6, {}, ""),
        ({}, 5, {}, "no checkpoints"),
        ({"validation.fraction": 0.2}, 5, {}, ""),
        ({"aggregation.final_average": True}, 6, {}, "no checkpoints"),
        ({"validation.fraction": 0.2}, 5, {"rounds": 5}, "ended early"),
        ({"validation.fraction": 0.2, "training.schedule": "linear"}, 5, {}, "training.schedule = linear"),
        ({"aggregation.final_average": True, "privacy.noise_multiplier": 1}, 5, {}, "twice in epsilon"),
        ({}, 6, {"devices_lost": (1,)}, "faults"),
    ],
)
def test_reason(small, settings, saved_round, ending, says):
    found = why_start_again(stored_point(small, settings, saved_round), summary(**{"rounds": 6} | ending))
    assert says in found
    assert bool(found) == bool(says)


@pytest.mark.parametrize("key", ["aggregation.method", "model.kind", "data.kind", "task.kind", "graph.kind"])
def test_any_code_that_devices_load_is_a_reason(small, key):
    """Only the coordinator loads a fixed graph."""
    small.with_name("ours.py").write_text("def part(): ...")
    found = why_start_again(stored_point(small, {key: "ours:part"}), summary(rounds=6))
    assert found == ("" if key == "graph.kind" else f"checkpoints may lack the state of custom code ({key})")


def test_release_is_a_reason(small, monkeypatch):
    point = stored_point(small, {})
    monkeypatch.setattr("hearsay.sweeps.points.extension.check_format", lambda _: 10)
    assert why_start_again(point, summary(rounds=6)) == "an earlier release ran them"


def test_custom_graph_that_changes_is_a_reason(small):
    small.with_name("links.py").write_text("def links(devices, round): ...")
    settings = {"graph.kind": "links:links", "graph.changes": True, "aggregation.correction": "none"}
    point = stored_point(small, settings)
    assert "with graph.kind = links:links, " in why_start_again(point, summary(rounds=6))


def test_points_start_again_on_ray(small, monkeypatch, capsys):
    point = Point("first", hearsay.load_experiment(small, {"rounds": 9}), stored_point(small, {}).folder)
    monkeypatch.setattr(runner, "finished", lambda *_: summary(rounds=6))
    interrupt = Interrupt()
    interrupt.count = 1  # the plan is announced, and nothing starts
    hosts = SimpleNamespace(why_not_resumed=RayHosts.why_not_resumed)
    runner.run_all([point], small.parent, hosts=hosts, interrupt=interrupt, watcher=None, note=None)
    assert "points that start again: 1 (first), since Ray does not copy" in capsys.readouterr().err
