"""The wheel has all packages and files, and hides none of the user's."""

import os
import shutil
import subprocess
import sys
from importlib.util import cache_from_source
from pathlib import Path
from zipfile import ZipFile

import pytest
from hatchling.builders.wheel import WheelBuilder

from hearsay.scaffold.examples import examples
from tests.support import ROOT

BUNDLED = """\
import experiments.mine
from hearsay.doctor.doctor import QUICKSTART
from hearsay.scaffold.examples import examples
from hearsay.papers.reproduce import PAPERS

files = [one.file for paper in PAPERS.values() for one in paper.quick()]
print(QUICKSTART, *examples().values(), *files, sep="\\n")
"""


def build(version, folder):
    [wheel] = WheelBuilder(str(ROOT)).build(directory=str(folder), versions=[version])
    return ZipFile(wheel)


def reuse_bytecode(installed):
    """Spare the compilation of the modules that equal those of the checkout."""
    for file in list(installed.rglob("*.py")):
        source = ROOT / file.relative_to(installed)
        compiled, copy = (Path(cache_from_source(one)) for one in (source, file))
        if compiled.exists() and file.read_bytes() == source.read_bytes():
            shutil.copystat(source, file)  # bytecode is valid for one modification time
            copy.parent.mkdir(exist_ok=True)
            shutil.copy(compiled, copy)


def test_editable_install_copies_no_files(tmp_path):
    with build("editable", tmp_path) as wheel:
        assert [name for name in wheel.namelist() if ".dist-info/" not in name and name[-4:] != ".pth"] == []


@pytest.mark.processes
def test_example_with_a_wheel(tmp_path):
    installed, mine = tmp_path / "installed", tmp_path / "mine"
    with build("standard", tmp_path) as wheel:
        wheel.extractall(installed)
    packages = {one.name for one in installed.iterdir() if one.suffix != ".dist-info"}
    assert packages == {"hearsay", "node", "coordinator", "protocol"}
    static = "hearsay/dashboard/static"
    assert all((installed / static / file.name).is_file() for file in (ROOT / static).iterdir())
    reuse_bytecode(installed)
    (mine / "experiments").mkdir(parents=True)
    (mine / "experiments" / "mine.py").touch()

    def python(*arguments):
        environment = os.environ | {"PYTHONPATH": str(installed)}
        done = subprocess.run(
            [sys.executable, *arguments], cwd=mine, env=environment, capture_output=True, text=True
        )
        assert done.returncode == 0, done.stderr
        return done.stdout

    files = python("-c", BUNDLED).splitlines()
    assert len(files) > len(examples()) + 1
    assert all(file.startswith(str(installed)) and os.path.isfile(file) for file in files)  # noqa: PTH113
    page = python("-P", "-m", "coordinator", "docs", "fleet", "--markdown")
    assert page == (ROOT / "docs/fleet.md").read_text("utf-8")
    assert not list(installed.glob("hearsay/bundled/docs/*.py"))
    python("-P", "-m", "coordinator", "init", "--example", "notebook")
    assert (mine / "study.ipynb").read_bytes() == (ROOT / "examples/study.ipynb").read_bytes()
    python("-P", "-m", "coordinator", "init", "paper", "--example", "paper")
    assert (mine / "paper/README.md").read_bytes() == (ROOT / "examples/paper/README.md").read_bytes()
    python("-P", "-m", "coordinator", "init", "--example", "har")
    short = "--set=rounds=1", "--set=devices=2", "--set=training.local_steps=1"
    shown = python("-P", "-m", "coordinator", "run", "experiment.toml", *short, "--no-figure")
    assert "test accuracy" in shown
