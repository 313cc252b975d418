"""The wheel has all packages: an example runs with it from a folder outside of the project."""

import os
import subprocess
import sys
from zipfile import ZipFile

import pytest

from tests.support import ROOT


@pytest.mark.processes
def test_example_with_a_wheel(tmp_path):
    build = [
        sys.executable,
        "-m",
        "hatchling",
        "build",
        "--target",
        "wheel",
        "--directory",
        tmp_path / "dist",
    ]
    subprocess.run(build, cwd=ROOT, check=True, capture_output=True)
    [wheel] = (tmp_path / "dist").glob("*.whl")
    ZipFile(wheel).extractall(tmp_path / "installed")
    static = "coordinator/page/static"
    assert all((tmp_path / "installed" / static / file.name).is_file() for file in (ROOT / static).iterdir())
    (tmp_path / "mine").mkdir()

    def python(*arguments):
        return subprocess.run(
            [sys.executable, "-P", *arguments],
            cwd=tmp_path / "mine",
            env=os.environ | {"PYTHONPATH": str(tmp_path / "installed")},
            capture_output=True,
            text=True,
            check=False,
        )

    assert str(tmp_path / "installed") in python("-c", "import hearsay; print(hearsay.__file__)").stdout
    assert python("-m", "coordinator", "init", "--example", "har").returncode == 0
    done = python("-m", "coordinator", "run", "experiment.toml", "--set", "rounds=1", "--no-figure")
    assert done.returncode == 0, done.stderr
    assert "test accuracy" in done.stdout
