"""Commands work whatever the current folder and the environment contain."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

import coordinator
from coordinator.__main__ import _environment
from hearsay import __version__
from tests.support.runs import RUN_WALL_S

# Modules of this project, of the standard library, and of packages that it needs.
HIDDEN = (
    "node",
    "protocol",
    "queue",
    "random",
    "secrets",
    "json",
    "typing",
    "typer",
    "numpy",
    "torch",
    "zmq",
)
LONG = "scratch-of-a-job/" * 6


@pytest.fixture
def folder(tmp_path):
    """Return a folder of files named like modules."""
    folder = tmp_path / "project"
    folder.mkdir()
    for name in HIDDEN:
        (folder / f"{name}.py").write_text(f"raise SystemExit('the wrong {name}')")
    return folder


def hearsay(*arguments, cwd, before="true", **environment):
    """Run a `hearsay` command in a folder, after shell commands, with more environment variables."""
    return subprocess.run(
        [
            "bash",
            "-c",
            f'{before}; exec "$0" "$@"',
            Path(sys.executable).with_name("hearsay"),
            *map(str, arguments),
        ],
        capture_output=True,
        encoding="utf-8",
        timeout=RUN_WALL_S,
        check=False,
        cwd=cwd,
        env=os.environ | environment,
    )


@pytest.mark.parametrize("path", ["", ":", ".", "{folder}:/usr/lib"])
def test_current_folder_hides_no_module(folder, path):
    done = hearsay("--version", cwd=folder, PYTHONPATH=path.format(folder=folder))
    assert (done.returncode, done.stderr) == (0, "")
    assert done.stdout == f"hearsay {__version__}\n"


def test_modules_on_the_path_hide_no_package(tmp_path, monkeypatch):
    (tmp_path / "node.py").touch()
    (tmp_path / "other").mkdir()
    packages = str(Path(coordinator.__file__).parents[1])
    for given, wanted in (
        (f"{tmp_path}:/usr/lib", f"{packages}:{tmp_path}:/usr/lib"),
        (f"{tmp_path / 'other'}:/usr/lib", f"{tmp_path / 'other'}:/usr/lib"),
    ):
        monkeypatch.setenv("PYTHONPATH", given)
        for _ in range(2):  # what starts in this environment changes nothing more
            assert _environment()["PYTHONPATH"] == wanted
            monkeypatch.setenv("PYTHONPATH", wanted)


def test_removed_current_folder(tmp_path):
    done = hearsay("--version", cwd=tmp_path, before="mkdir gone; cd gone; rmdir ../gone")
    assert (done.returncode, done.stdout) == (2, "")
    assert done.stderr == "hearsay: the current folder does not exist any more; change to another one\n"


def test_terminal_of_one_column(tmp_path):
    done = hearsay("link", "--packets=10", cwd=tmp_path, COLUMNS="1")
    assert (done.returncode, done.stderr) == (0, "")
    assert done.stdout


def test_file_size_limit(small, tmp_path):
    done = hearsay("plan", small, cwd=tmp_path, before="ulimit -f 0")
    assert (done.returncode, done.stdout) == (1, "")
    assert re.fullmatch(
        r"hearsay: .*No usable temporary directory.*; `hearsay doctor` checks .+\n", done.stderr
    )


@pytest.mark.processes
def test_run_in_a_difficult_environment(small, folder, tmp_path):
    temporary = tmp_path / LONG  # too long for the path of a socket
    temporary.mkdir(parents=True)
    (folder / "matplotlibrc").write_text("text.usetex: True\nfont.family: no such font\n")
    done = hearsay(
        "run",
        small,
        "--set=devices=2",
        "--set=rounds=1",
        f"--out={tmp_path / 'Größe'}",
        cwd=folder,
        before="umask 027",
        TMPDIR=str(temporary),
        PYTHONPATH=":",
        PYTHONIOENCODING="ascii",
        MPLBACKEND="no such backend",
        LC_ALL="C",
    )
    assert done.returncode == 0, done.stderr
    assert done.stdout.endswith(f"run folder: {tmp_path}/Größe\n")
    files = [file for file in (tmp_path / "Größe").iterdir() if file.is_file()]
    assert {"device-0.safetensors", "device-1.safetensors", "report.png"} <= {file.name for file in files}
    assert {file.stat().st_mode & 0o777 for file in files} == {0o640}, "as the umask has it"
