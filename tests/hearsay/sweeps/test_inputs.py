"""A finished point is reused only while the files that it has read are unchanged."""

import os

import pytest

import hearsay
from coordinator.launch.scripts.user_script import UserScript
from hearsay.sweeps.points.inputs import find_inputs, has_same_inputs, recorded

PLANNED_NS = 10**18
TEACHER = {"task.kind": "distillation", "data.kind": "sums", "model.kind": "deepseek"}


@pytest.fixture
def point(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for name in ("point", "in"):
        (tmp_path / name).mkdir()
    (tmp_path / "net.py").write_text("def build(weights): ...")
    monkeypatch.syspath_prepend(tmp_path / "in")
    return tmp_path / "point"


@pytest.mark.parametrize(
    ("settings", "words", "name"),
    [
        ({"model.start_from": "in"}, (), "device-1.safetensors"),
        ({"model.start_from": "in/a.safetensors"}, (), "a.safetensors"),
        (TEACHER | {"task.teacher": "in"}, (), "device-0.safetensors"),
        ({"model.kind": "pretrained", "model.name": "./in"}, (), "config.json"),
        ({"model.kind": "net:build", "model.weights": "in/w.pt"}, (), "w.pt"),
        ({"model.kind": "installed_net:build"}, (), "installed_net.py"),
        ({}, ("python", "--data=in", "x" * 5000, "."), "rows.csv"),
        ({}, ("python", "--init", "in/lr=0.1.pt"), "lr=0.1.pt"),
        ({}, ("python", "--init=in/lr=0.1.pt"), "lr=0.1.pt"),
        ({}, ("python", "--set=init=in/a.pt"), "a.pt"),
    ],
)
def test_content_counts(point, settings, words, name):
    (file := point.parent / "in" / name).write_text("1")
    script = UserScript(words, point.parent) if words else None
    inputs = find_inputs(hearsay.load_experiment(settings), script, point)
    with recorded(inputs, point, PLANNED_NS):
        pass
    for content in (1, 2):
        file.write_text(str(content))
        os.utime(file, (content, content))
        assert has_same_inputs(inputs, point) == (content == 1)


@pytest.mark.parametrize("is_linked", [False, True])
def test_image_that_moves_to_another_class_counts(point, is_linked):
    inputs = {"--data": point.parent / "in"}
    images = point.parent / ("images" if is_linked else "in")
    for name in ("cat", "dog"):
        (images / name).mkdir(parents=True)
    if is_linked:
        (point.parent / "in/train").symlink_to(images)
        (images / "loop").symlink_to(images)
    (images / "cat/1.png").write_text("1")
    with recorded(inputs, point, PLANNED_NS):
        pass
    assert has_same_inputs(inputs, point)
    (images / "cat/1.png").rename(images / "dog/1.png")
    assert not has_same_inputs(inputs, point)


def test_outputs_do_not_count(point):
    inputs = {"--save": point.parent / "in"}
    with recorded(inputs, point, PLANNED_NS):
        (point.parent / "in/model.pt").write_text("1")
    assert has_same_inputs(inputs, point)


def test_data_beside_a_cache_count(point, capsys):
    inputs = {"--data": (folder := point.parent / "in")}
    (folder / "rows.csv").write_text("1")
    os.utime(folder / "rows.csv", (1, 1))
    with recorded(inputs, point, PLANNED_NS):
        (folder / "cache").write_text("1")
    for name in ("cache", "cache of another point", "rows.csv"):
        (folder / name).write_text("2")
        assert has_same_inputs(inputs, point) == (name != "rows.csv")
    assert "files added there are not compared" in capsys.readouterr().err


def test_point_without_hashes_goes_by_time(point, capsys):
    inputs = {"model.start_from": point.parent / "net.py"}
    (point / "summary.json").touch()
    assert has_same_inputs(inputs, point)
    assert "model.start_from was not compared" in capsys.readouterr().err
    os.utime(point / "summary.json", (0, 0))
    assert not has_same_inputs(inputs, point)


@pytest.mark.processes
def test_run_is_repeated_with_the_one_that_it_starts_from(commands, small):
    program = """
import hearsay
def second(seed, names=("first", "second")):
    own = {"first": {"seed": seed}, "second": {"model.start_from": "out/first"}}
    runs = {name: ("small.toml", {"devices": 2, "rounds": 1} | own[name]) for name in names}
    return hearsay.run_all(runs, out="out", jobs=2)[names[-1]].summary.run_id
assert second(1) == second(1) != (before := second(2))
second(3, ["first"])
assert second(3) != before
"""
    process = commands.start(program=program, cwd=small.parent)
    _, stderr = process.communicate(120)
    assert process.returncode == 0, stderr
    assert "an initial model or a teacher is trained again" in stderr
