"""`.ci/run` and `make test-all` run their stages, and print their times. The programs are mocks."""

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
    "containers",
    "readme",
    "share",
    "host-cuda",
    "leftovers",
]
SILENT = ("ip", "tc", "nft", "unshare", "nsenter", "mount", "hostname", "python", "g++")
ALWAYS = [stage for stage in STAGES if stage not in ("containers", "host-cuda")]
pytestmark = pytest.mark.skipif(not shutil.which("flock"), reason="needs Linux with flock")


@pytest.fixture
def ci(tmp_path):
    """Return a function that runs a copy of the script. Its keyword arguments replace the code of mocks."""
    shutil.copytree(ROOT / ".ci", tmp_path / ".ci")
    (tmp_path / "Makefile").touch()
    (tmp_path / "tests/tools").mkdir(parents=True)
    for script in "stages.sh", "all.sh":
        shutil.copy(ROOT / "tests/tools" / script, tmp_path / "tests/tools")
    (tmp_path / "tests/tools/python_image.sh").touch(0o755)
    (tmp_path / "README.md").write_text("```sh\nmake demo\nmake test\n```\n")
    folder = tmp_path / ".venv/bin"
    folder.mkdir(parents=True)
    variables = {
        "PATH": f"{folder}:{os.environ['PATH']}",
        "DOCKER_BOX": folder / "box",
        "HEARSAY_CHROMIUM": "true",
    }

    def run(*arguments, script=".ci/run", share="3", **replaced):
        (tmp_path / ".ci/share").write_text(f"{share} 0123abc\n")
        mocks = dict.fromkeys(SILENT, "") | {"make": "echo ran $1", "box": "echo ran box", "pgrep": "false"}
        mocks |= {"docker": "false", "git": '[ "$1" != grep ] || echo Makefile'}
        for name, code in (mocks | replaced).items():
            (folder / name).write_text(f"#!/bin/sh\n{code}\n")
            (folder / name).chmod(0o755 if code is not None else 0o644)
        command = [tmp_path / script, *arguments]
        return subprocess.run(command, env=variables, capture_output=True, text=True, timeout=RUN_WALL_S)

    return run


def timed(result):
    return re.findall(r"^(\S+) +\d+ s wall-clock +\d+ s CPU", result.stdout, re.MULTILINE)


def calls_of(result):
    return re.findall(r"^ran (.+)", result.stdout, re.MULTILINE)


@pytest.mark.parametrize(
    ("arguments", "stages", "calls"),
    [
        ([], ALWAYS, ["check", "demo", "test", "test-share"]),
        (["share"], ["programs", "install", "share"], ["test-share"]),
        (["check"], ["install", "check"], ["check"]),
        (["host-cuda"], ["install", "host-cuda"], ["test-host-cuda"]),
        (["containers"], ["programs", "install", "containers"], ["box"]),
    ],
)
def test_stages_run_and_are_timed(ci, arguments, stages, calls):
    result = ci(*arguments)
    assert result.returncode == 0, result.stderr
    assert timed(result) == stages
    assert calls_of(result) == [".venv/dev.installed", *calls]


@pytest.mark.parametrize(
    ("share", "changed", "further"),
    [
        ("containers-2", "nothing", {"containers"}),
        ("host-cuda", "nothing", {"host-cuda"}),
        ("3", "docker-compose.yaml", {"containers"}),
        ("3", "constraints.txt", {"containers", "host-cuda"}),
    ],
)
def test_containers_and_host_cuda_run_in_their_turn_or_after_a_change(ci, share, changed, further):
    git = f'case "$*" in "diff --quiet 0123abc "*{changed}*) exit 1; esac'
    result = ci(share=share, git=git, make='echo ran "$@"')
    assert timed(result) == [stage for stage in STAGES if stage in {*ALWAYS, *further}]
    assert f"test-share SHARE={share} SINCE=0123abc" in calls_of(result)


@pytest.mark.parametrize(("changed", "is_whole"), [("nothing", False), ("docker-compose.yaml", True)])
def test_containers_run_their_share_unless_they_have_changed(ci, changed, is_whole):
    git = f'case "$*" in "diff --quiet 0123abc "*{changed}*) exit 1; esac'
    result = ci(share="containers-2", git=git, box=None, docker="", pytest='echo ran pytest "$@"')
    [call] = [one for one in calls_of(result) if one.startswith("pytest")]
    assert ("--share=containers-2" not in call) == is_whole


def test_all_shares_run_despite_a_failure_and_passed_containers_are_not_built_again(ci):
    first = ci(script="tests/tools/all.sh", make='echo ran $1; [ "$2" != FILES= ]')
    assert first.returncode == 1
    assert calls_of(first)[1:] == ["test-files", "box", "test-files", "test-host-cuda"]
    second = ci(script="tests/tools/all.sh")
    assert second.returncode == 0
    assert calls_of(second)[1:] == ["test-files", "test-host-cuda"]
    after_a_change = ci(script="tests/tools/all.sh", git="printf README.md")
    assert "box" in calls_of(after_a_change)


def test_without_a_box_the_containers_use_the_engine_of_the_host(ci):
    result = ci("containers", box=None, docker="echo ran docker $1", pytest="echo ran pytest $4")
    assert result.returncode == 0, result.stderr
    assert "ran docker build\nran docker build\nran pytest docker and not release\n" in result.stdout


def test_without_any_engine_the_containers_are_left_out(ci):
    result = ci("containers", box=None)
    assert result.returncode == 0, result.stderr
    assert "left out" in result.stdout


@pytest.mark.parametrize(("program", "stage"), [("make", "install"), ("box", "containers")])
def test_failure_ends_the_run_with_its_code_and_output(ci, program, stage):
    result = ci(share="containers-1", **{program: "echo broken; exit 7"})
    assert result.returncode == 7
    assert timed(result)[-1] == stage
    assert "broken" in result.stdout
    assert result.stdout.endswith(", failed\n")


@pytest.mark.parametrize("arguments", [["chek"], ["check", "share"], [""]])
def test_unknown_stage_is_refused(ci, arguments):
    result = ci(*arguments)
    assert (result.returncode, result.stdout) == (2, "")
    assert re.findall(r"^(\S+)  ", result.stderr, re.MULTILINE) == STAGES


@pytest.mark.parametrize("images", ["", "python:3.13-slim sha256:12ab"])
def test_engine_with_a_registry_gets_no_substitute_for_python(tmp_path, images):
    docker = tmp_path / "docker"
    docker.write_text(f'#!/bin/sh\n[ "$2" = ls ] && echo "{images}"\n')  # a build would fail
    docker.chmod(0o755)
    variables = {"PATH": f"{tmp_path}:{os.environ['PATH']}"}
    subprocess.run([ROOT / "tests/tools/python_image.sh"], env=variables, check=True, timeout=RUN_WALL_S)
