"""Commands work whatever the current folder and the environment contain."""

import os
import re
import subprocess
import sys
from pathlib import Path

import matplotlib as mpl
import numpy as np
import pytest
import torch

import coordinator
from coordinator.__main__ import _environment
from hearsay import __version__
from tests.support import ROOT
from tests.support.runs import RUN_WALL_S, end_session, parameters
from tests.support.systems import without_account

# Modules of this project, of the standard library, and of packages that it needs.
HIDDEN = (
    "hearsay",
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


@pytest.mark.parametrize("file", ["node.py", "hearsay.py"])
def test_modules_on_the_path_hide_no_package(tmp_path, monkeypatch, file):
    (tmp_path / file).touch()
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
    assert done.stderr == "hearsay: the current folder no longer exists; change to another folder\n"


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


BARE = """
import sys
if sys.flags.safe_path:  # after the restart; until then, the current folder hides modules
    import pwd, runpy
    from _pytest.monkeypatch import MonkeyPatch
    runpy.run_path({file!r})["like_macos"](MonkeyPatch())
    pwd.getpwuid = {{}}.__getitem__
"""
HIDE_PROC = [
    "unshare",
    "--map-root-user",
    "--mount",
    "sh",
    "-c",
    'mount -t tmpfs none /proc && exec "$@"',
    "-",
]


@pytest.mark.processes
def test_run_in_a_difficult_environment(small, whole_run, folder, tmp_path, monkeypatch):
    """The system also lacks optional features and a home, and /proc where mounts are allowed.

    Payloads are large enough for shared memory.
    """
    large, out = "model.hidden=[1024]", tmp_path / "Größe"
    expected = whole_run(large).parameters()
    temporary = tmp_path / LONG  # too long for the path of a socket
    temporary.mkdir(parents=True)
    (folder / "matplotlibrc").write_text("text.usetex: True\nfont.family: no such font\n")
    (tmp_path / "sitecustomize.py").write_text(BARE.format(file=str(ROOT / "tests/support/systems.py")))
    environment = {
        "TMPDIR": str(temporary),
        "TEMP": str(tmp_path.parent),
        "PYTHONPATH": f":{tmp_path}",
        "PYTHONIOENCODING": "ascii",
        "PYTHONSAFEPATH": "",
        "MPLBACKEND": "no such backend",
        "MPLCONFIGDIR": mpl.get_cachedir(),  # has the list of fonts
        "LC_ALL": "C",
        # Without /proc, torch would use no vector instructions, which changes the last digits.
        "ATEN_CPU_CAPABILITY": torch.backends.cpu.get_cpu_capability().lower(),
    }
    without_account(monkeypatch)
    can_hide = subprocess.run([*HIDE_PROC, "true"], capture_output=True, check=False).returncode == 0
    command = [Path(sys.executable).with_name("hearsay"), "run", small, "--set", large, "--out", out]
    run = subprocess.Popen(
        [*HIDE_PROC, *command] if can_hide else command,
        env=os.environ | environment,
        cwd=folder,
        umask=0o027,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        encoding="utf-8",
        start_new_session=True,
    )
    try:
        stdout, stderr = run.communicate(timeout=RUN_WALL_S)
    finally:
        end_session(run)
    assert run.returncode == 0, stderr
    assert stdout.endswith(f"run folder: {tmp_path}/Größe\n")
    files = [file for file in out.iterdir() if file.is_file()]
    assert {"device-0.safetensors", "device-1.safetensors", "report.png"} <= {file.name for file in files}
    assert {file.stat().st_mode & 0o777 for file in files} == {0o640}, "as the umask has it"
    assert "no other can take its place" not in stderr
    assert sum("no shared memory" in log.read_text() for log in out.rglob("*.log")) == 4
    np.testing.assert_equal(parameters(out), expected)
