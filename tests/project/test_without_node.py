"""Without the extra `node`, each command works, or says in one line how to install it."""

import os
import shutil
import subprocess
import sys

import pytest

from protocol.host.extras import NODE_MODULES
from tests.support import ROOT

pytestmark = pytest.mark.processes
WORK = ("init", "init har --example har", "schema", "link --packets 10")
NEED_NODE = (
    "init table --data iris.csv --label species",
    "run experiment.toml",
    "plan experiment.toml",
    "sweep experiment.toml seed=1:2",
    "render slurm experiment.toml",
    "reproduce p1 --quick",
    "bench latency",
    "export .",
    "plot . --out x.png",
)
COMMANDS = """\
import contextlib, io, sys
from hearsay.cli.app import app
for command in sys.argv[1:]:
    try:
        with contextlib.redirect_stdout(io.StringIO()):
            app(command.split())
    except SystemExit as end:
        print(end.code or 0)
"""
SCRIPT = """\
import hearsay
for call in (lambda: hearsay.run("empty.toml"), lambda: hearsay.Task):
    try:
        call()
    except hearsay.BadInput as error:
        print(error)
"""


@pytest.fixture
def folder(tmp_path, monkeypatch):
    """Return an empty folder; new Pythons cannot import the packages of the extra."""
    (tmp_path / "sitecustomize.py").write_text(f"import sys; sys.modules |= dict.fromkeys({NODE_MODULES})")
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=os.pathsep)
    (tmp_path / "work").mkdir()
    return tmp_path / "work"


def python(folder, *arguments):
    return subprocess.run([sys.executable, *arguments], cwd=folder, capture_output=True, text=True)


def are_advice(text):
    return ["pip install" in line and "[node]" in line for line in text.splitlines()]


def test_commands(folder):
    shutil.copy(ROOT / "examples" / "iris.csv", folder)
    done = python(folder, "-c", COMMANDS, *WORK, *NEED_NODE)
    assert done.stdout.split() == ["0"] * len(WORK) + ["2"] * len(NEED_NODE), done.stderr
    assert are_advice(done.stderr) == [True] * len(NEED_NODE), done.stderr
    assert {file.name for file in folder.iterdir()} == {"iris.csv", "experiment.toml", "har"}


def test_python_and_device(folder):
    (folder / "empty.toml").touch()
    assert are_advice(python(folder, "-c", SCRIPT).stdout) == [True, True]
    device = python(folder, "-m", "node", "--describe", "empty.toml")
    assert (device.returncode, are_advice(device.stderr)) == (2, [True]), device.stderr
