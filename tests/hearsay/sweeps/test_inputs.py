"""A finished point is reused only while the files that it has read are unchanged."""

import json
import os
import py_compile
import shutil
from importlib.machinery import SourceFileLoader
from pathlib import Path
from threading import Thread
from time import time_ns

import pytest

import hearsay
from coordinator.launch.scripts.user_script import UserScript
from hearsay.sweeps.points.inputs import find_inputs, has_same_inputs, has_same_opened_files, recorded
from protocol.components.loader import load
from protocol.host.storage.opened_files import JOURNAL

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


def reads(point, code):
    """Record a point whose code is a function, and return a function that says whether it is up to date."""
    with recorded({}, point, PLANNED_NS, point.parent):
        code()
    return lambda: has_same_opened_files(point.parent, point)


@pytest.fixture
def config(point):
    (file := point.parent / "in/config.json").write_text("1")
    os.utime(file, (1, 1))
    return file


def test_content_of_an_opened_file_counts(point, config, capsys):
    is_current = reads(point, Path("in/config.json").read_text)
    config.write_text("1")
    (point.parent / "in/unread").write_text("1")
    assert is_current()
    config.write_text("2")
    assert not is_current()
    assert "the content of in has changed" in capsys.readouterr().err
    config.unlink()
    assert not is_current()


def test_file_that_a_component_read_at_its_import_counts_for_later_points(point, config):
    (part := point.parent / "links.py").write_text(f"open({str(config)!r}).close()\ndef links(): ...")
    os.utime(part, (1, 1))
    (later := point.with_name("later")).mkdir()
    checks = [reads(one, lambda: load("graph.kind", f"{part}:links")) for one in (point, later)]
    assert [is_current() for is_current in checks] == [True, True]
    config.write_text("2")
    assert [is_current() for is_current in checks] == [False, False]


def test_opened_file_moves_with_its_project(point, config, tmp_path_factory):
    reads(point, config.read_text)
    moved = shutil.copytree(point.parent, tmp_path_factory.mktemp("to") / "b", copy_function=shutil.copyfile)
    config.write_text("2")
    assert has_same_opened_files(moved, moved / "point")
    (moved / "in/config.json").write_text("2")
    assert not has_same_opened_files(moved, moved / "point")


def test_edit_during_the_run_counts(point, config):
    editor = Thread(target=config.write_text, args=["2"])
    assert not reads(point, lambda: (config.read_text(), editor.start(), editor.join()))()


@pytest.mark.parametrize("how", ["open", "rename", "unseen"])
def test_file_that_the_run_writes_does_not_count(point, config, how):
    def code():
        if how == "unseen":  # as by torch.save
            os.utime(config, ns=(now_ns := time_ns(), now_ns))
        config.read_text()
        if how == "open":
            config.write_text("2")
        if how == "rename":
            Path("draft").write_text("2")
            Path("draft").replace(config)

    is_current = reads(point, code)
    config.write_text("3")
    assert is_current()


def test_files_of_others_do_not_count(point, config, tmp_path_factory, monkeypatch):
    monkeypatch.setenv("HEARSAY_CACHE", str(config.parent))
    files = [config, point / "own", tmp_path_factory.mktemp("outside") / "file"]
    for file in files:
        file.touch()
        os.utime(file, (1, 1))
    reads(point, lambda: ([file.read_text() for file in files], os.close(os.open("in", os.O_RDONLY))))
    assert json.loads((point / "inputs.json").read_text()) == {"opened": {}}


def test_named_input_keeps_its_own_rule(point, config):
    inputs = {"model.start_from": config}
    with recorded(inputs, point, PLANNED_NS, point.parent):
        config.read_text()
    config.unlink()
    assert has_same_inputs(inputs, point)
    assert has_same_opened_files(point.parent, point)


def test_point_of_an_earlier_release_has_no_opened_files(point):
    assert has_same_opened_files(point.parent, point)
    (point / "inputs.json").write_text("{}")
    assert has_same_opened_files(point.parent, point)


def test_module_counts_by_its_source(point):
    (source := point.parent / "in/imported_late.py").write_text("width = 1")
    os.utime(source, (1, 1))
    py_compile.compile(source)
    loader = SourceFileLoader("imported_late", str(source))
    is_current = reads(point, lambda: loader.get_code("imported_late"))
    shutil.rmtree(point.parent / "in/__pycache__")
    assert is_current()
    source.write_text("width = 2")
    assert not is_current()


NET = """
import pathlib, torch
from torch import nn

def build(num_classes):
    width = int(pathlib.Path("width").read_text())
    if not pathlib.Path("cache.pt").exists():
        torch.save(torch.ones(1), "cache.pt")
    torch.load("cache.pt")
    return nn.Sequential(nn.Flatten(), nn.Linear(64, width), nn.Linear(width, num_classes))
"""
GRAPH = """
import pathlib, networkx

def build(num_devices):
    return getattr(networkx, pathlib.Path("shape").read_text())(num_devices)
"""
SCRIPT = """
import pathlib, torch, hearsay

width = int(pathlib.Path("width").read_text())
model = torch.nn.Linear(width, 1)
optimiser = torch.optim.SGD(model.parameters(), 0.1)
with hearsay.join(model, optimiser):
    model(torch.ones(width)).sum().backward()
    optimiser.step()
"""
REPEATS = """
import pathlib, sys, hearsay

def run_ids():
    runs = {{name: {{"devices": 2, "seed": int(name)}} | {settings} for name in "12"}}
    return {{run.summary.run_id for run in hearsay.run_all(runs, out="out", jobs=1, {more}).values()}}

first = run_ids()
assert len(first) == 2 and run_ids() == first
pathlib.Path({file!r}).write_text({content!r})
assert len(run_ids() - first) == 2
"""


@pytest.mark.processes
@pytest.mark.parametrize(
    ("settings", "more", "file", "content"),
    [
        ({"rounds": 1, "model.kind": "net:build", "resources.devices_per_process": 2}, "", "width", "3"),
        ({"rounds": 1, "graph.kind": "links:build"}, "", "shape", "complete_graph"),
        ({"training.local_steps": 1}, "command=[sys.executable, 'train.py']", "width", "3"),
    ],
    ids=["worker", "coordinator", "script"],
)
def test_points_run_again_after_a_file_of_their_code_changed(
    commands, tmp_path, settings, more, file, content
):
    files = {"net.py": NET, "links.py": GRAPH, "train.py": SCRIPT, "width": "2", "shape": "path_graph"}
    for name, text in files.items():
        (tmp_path / name).write_text(text)
    program = REPEATS.format(settings=settings, more=more, file=file, content=content)
    process = commands.start(program=program, cwd=tmp_path)
    _, stderr = process.communicate(180)
    assert process.returncode == 0, stderr
    assert f"the content of {file} has changed" in stderr
    assert not list(tmp_path.rglob(JOURNAL))
