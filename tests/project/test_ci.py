"""`.ci/run` runs all stages or one, and prints their times. The programs that it calls are mocks."""

import os
import re
import shutil
import subprocess

import pytest

from tests.support import ROOT
from tests.support.runs import RUN_WALL_S

STAGES = [
    "programs",
    "install",
    "check",
    "computing",
    "containers",
    "readme",
    "rest",
    "gpu",
    "leftovers",
]
SILENT = ("ip", "tc", "nft", "unshare", "nsenter", "mount", "hostname", "git", "python", "g++")
pytestmark = pytest.mark.skipif(not shutil.which("flock"), reason="needs Linux with flock")


@pytest.fixture
def ci(tmp_path):
    """Return a function that runs a copy of the script. Its keyword arguments replace the code of mocks."""
    shutil.copytree(ROOT / ".ci", tmp_path / ".ci")
    (tmp_path / "Makefile").touch()
    (tmp_path / "tests/tools").mkdir(parents=True)
    (tmp_path / "tests/tools/python_image.sh").touch(0o755)
    (tmp_path / "README.md").write_text("```sh\nmake demo\nmake test\n```\n")
    folder = tmp_path / ".venv/bin"
    folder.mkdir(parents=True)
    variables = {
        "PATH": f"{folder}:{os.environ['PATH']}",
        "DOCKER_BOX": folder / "box",
        "HEARSAY_CHROMIUM": "true",
    }

    def run(*arguments, **replaced):
        mocks = dict.fromkeys(SILENT, "") | {"make": "echo ran $1", "box": "echo ran box", "pgrep": "false"}
        mocks["docker"] = "false"
        for name, code in (mocks | replaced).items():
            (folder / name).write_text(f"#!/bin/sh\n{code}\n")
            (folder / name).chmod(0o755 if code is not None else 0o644)
        command = [tmp_path / ".ci/run", *arguments]
        return subprocess.run(command, env=variables, capture_output=True, text=True, timeout=RUN_WALL_S)

    return run


def timed(result):
    return re.findall(r"^(\w+) +\d+ s wall-clock +\d+ s CPU", result.stdout, re.MULTILINE)


@pytest.mark.parametrize(
    ("arguments", "stages", "calls"),
    [
        (
            [],
            STAGES,
            ["check", "test-rest", "box", "demo", "test", "test-rest", "test-host-cuda"],
        ),
        (["rest"], ["programs", "install", "rest"], ["test-rest"]),
        (["long"], ["programs", "install", "rest"], ["test-rest"]),
        (["slow"], ["programs", "install", "rest"], ["test-rest"]),
        (["check"], ["install", "check"], ["check"]),
        (["gpu"], ["install", "gpu"], ["test-host-cuda"]),
        (["containers"], ["programs", "install", "containers"], ["box"]),
    ],
)
def test_stages_run_and_are_timed(ci, arguments, stages, calls):
    result = ci(*arguments)
    assert result.returncode == 0, result.stderr
    assert timed(result) == stages
    assert re.findall(r"^ran (.+)", result.stdout, re.MULTILINE) == [".venv/dev.installed", *calls]


def test_without_a_box_the_containers_use_the_engine_of_the_host(ci):
    result = ci(box=None, docker="echo ran docker $1", pytest="echo ran pytest $4", make='echo ran "$@"')
    assert result.returncode == 0, result.stderr
    assert "ran docker build\nran docker build\nran pytest docker and not release\n" in result.stdout
    assert re.search(r"^ran test-rest .*not docker", result.stdout, re.MULTILINE)


def test_without_any_engine_the_containers_are_left_out(ci):
    result = ci("containers", box=None)
    assert result.returncode == 0, result.stderr
    assert "left out" in result.stdout


@pytest.mark.parametrize(("program", "stage"), [("make", "install"), ("box", "containers")])
def test_failure_ends_the_run_with_its_code_and_output(ci, program, stage):
    result = ci(**{program: "echo broken; exit 7"})
    assert result.returncode == 7
    assert timed(result)[-1] == stage
    assert "broken" in result.stdout
    assert result.stdout.endswith(", failed\n")


@pytest.mark.parametrize("arguments", [["chek"], ["check", "rest"], [""]])
def test_unknown_stage_is_refused(ci, arguments):
    result = ci(*arguments)
    assert (result.returncode, result.stdout) == (2, "")
    assert re.findall(r"^(\w+)  ", result.stderr, re.MULTILINE) == STAGES


@pytest.mark.parametrize("images", ["", "python:3.13-slim sha256:12ab"])
def test_engine_with_a_registry_gets_no_substitute_for_python(tmp_path, images):
    docker = tmp_path / "docker"
    docker.write_text(f'#!/bin/sh\n[ "$2" = ls ] && echo "{images}"\n')  # a build would fail
    docker.chmod(0o755)
    variables = {"PATH": f"{tmp_path}:{os.environ['PATH']}"}
    subprocess.run([ROOT / "tests/tools/python_image.sh"], env=variables, check=True, timeout=RUN_WALL_S)
