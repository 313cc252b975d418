"""The working folder of a baseline or of a sweep's point."""

import json
import os
import socket
from contextlib import ExitStack

import pytest

from coordinator.launch.scripts import working_folder
from coordinator.launch.scripts.container import ScriptHost
from coordinator.launch.scripts.user_script import UserScript
from coordinator.launch.scripts.working_folder import in_own_folder

FILES = ("data/table.csv", "project/train.py", "project/saved/model.pt", "project/.venv/pyvenv.cfg")


@pytest.fixture
def script(tmp_path):
    for name in FILES:
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(name)
    return UserScript(("python", "train.py"), tmp_path / "project")


def contents(root):
    return {one.name: one.read_text() for one in root.rglob("*") if one.is_symlink() or one.is_file()}


def test_script_reads_the_users_files_and_only_its_own_are_kept(script, tmp_path):
    (script.folder / "loop").symlink_to(script.folder)
    (script.folder / "scratch").symlink_to(tmp_path / "data")
    with in_own_folder(script, tmp_path / "work") as own:
        assert (own.folder / "../data/table.csv").read_text() == "data/table.csv"
        assert (own.folder / "saved/model.pt").read_text() == "project/saved/model.pt"
        assert (own.folder / ".venv").is_symlink()
        (own.folder / "saved/model.pt").write_text("replaced")
        (own.folder / "scratch/new.pt").write_text("new")
    assert contents(tmp_path / "work") == {"model.pt": "replaced", "new.pt": "new"}
    assert [(tmp_path / name).read_text() for name in FILES] == list(FILES)
    assert not (tmp_path / "data/new.pt").exists()


def test_resume_finds_its_own_files_and_the_present_code(script, tmp_path):
    with in_own_folder(script, tmp_path / "work") as own:
        (own.folder / "saved/model.pt").write_text("replaced")
    (script.folder / "train.py").write_text("edited")
    with in_own_folder(script, tmp_path / "work") as own:
        assert [(own.folder / name).read_text() for name in ("saved/model.pt", "train.py")] == [
            "replaced",
            "edited",
        ]


def test_arguments_with_the_full_path_of_the_folder_follow_it(script, tmp_path):
    words = ("python", f"{script.folder}/train.py", f"--out={script.folder}", f"{script.folder}-data")
    with in_own_folder(UserScript(words, script.folder), tmp_path / "work") as own:
        assert own.words == ("python", f"{own.folder}/train.py", f"--out={own.folder}", words[-1])


def test_large_data_are_linked_and_the_newest_files_copied(script, tmp_path, monkeypatch):
    monkeypatch.setattr(working_folder, "MAX_ENTRIES", 5)
    monkeypatch.setattr(working_folder, "MAX_COPIED_BYTES", 25)
    (script.folder / "images").mkdir()
    for number in range(3):
        (script.folder / f"images/{number}.png").touch()
    os.utime(script.folder / "train.py", (0, 0))
    with in_own_folder(script, tmp_path / "work") as own:
        links = [(own.folder / name).is_symlink() for name in ("images", "train.py", "saved/model.pt")]
        assert links == [True, True, False]
    assert not (tmp_path / "work").exists()


def test_baseline_in_a_container_has_its_own_folder_too(script, tmp_path, monkeypatch):
    monkeypatch.chdir(script.folder)
    log = tmp_path / "run/compare/ideal/logs/device-1.log"
    log.parent.mkdir(parents=True)
    request = {"environment": {"HEARSAY_COMPARE": "ideal"}, "log": str(log)}
    coordinator, connection = socket.socketpair()
    with coordinator, connection, ExitStack() as cleanup:
        coordinator.sendall(json.dumps(request).encode() + b"\n")
        assert ScriptHost(["sh", "-c", "printf ! >>saved/model.pt"])._run(connection, cleanup) == 0
    assert contents(log.parent.parent / "work/device-1") == {"model.pt": "project/saved/model.pt!"}
    assert (script.folder / "saved/model.pt").read_text() == "project/saved/model.pt"
