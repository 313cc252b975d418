"""`make test-release` runs what CI omits and says what it skips; no skipped test escapes both."""

import os
import re
import shutil
import subprocess
import sys
from types import SimpleNamespace

import pytest

from tests.support import ROOT
from tests.support.runs import RUN_WALL_S
from tests.tools.chaos import __main__ as chaos
from tests.tools.shares import SHARES_OF_FILES, share_of
from tests.tools.skips import MARKERS, VARIABLE

TESTS = [
    *(f"tests-{share}" for share in SHARES_OF_FILES),
    "guides",
    *(f"laws-{number}" for number in range(1, 5)),
]
CHAOS = [f"chaos-{number}" for number in range(1, 5)]
ENGINES = ["engines-ray", "engines-slurm"]
PARTS = [*ENGINES, "images", *TESTS, "versions", "simulate", *CHAOS]
SKIPPING = """
import pytest

def test_in_its_body():
    pytest.importorskip("absent")

@pytest.mark.skipif(True, reason="absent")
def test_by_a_mark():
    pass

@pytest.mark.xfail
def test_expected_failure():
    assert False
"""


def write_tests(folder, markers):
    """Write a project with one skipped test for each marker, which gives the marker as its reason."""
    (folder / "pytest.ini").write_text("[pytest]\nfilterwarnings = error\nmarkers =\n " + "\n ".join(markers))
    tests = [f"@pytest.mark.{name}\ndef test_{name}(): pytest.skip('no {name}')" for name in markers]
    (folder / "test_marked.py").write_text("\n".join(["import pytest", *tests]))


def run(folder, *command, **variables):
    variables = {"PATH": os.environ["PATH"], "PYTHONPATH": ROOT} | variables
    return subprocess.run(
        command, cwd=folder, env=variables, capture_output=True, text=True, timeout=RUN_WALL_S
    )


@pytest.fixture
def release(tmp_path):
    """Return a function that runs a copy of the script. Its keyword arguments replace the code of mocks."""
    (tmp_path / "tests/tools").mkdir(parents=True)
    script = shutil.copy(ROOT / "tests/tools/release.sh", tmp_path / "tests/tools")
    shutil.copy(ROOT / "tests/tools/stages.sh", tmp_path / "tests/tools")
    folder = tmp_path / ".venv/extras/bin"
    folder.mkdir(parents=True)
    (tmp_path / ".venv/bin").symlink_to(folder)

    def release(*parts, **replaced):
        mocks = dict.fromkeys(
            ["apt-get", "sudo", "ip", "unshare", "micromamba", "python", "pytest", "git"], ""
        )
        for name, code in (mocks | {"make": "echo ran $1"} | replaced).items():
            (folder / name).write_text(f"#!/bin/sh\n{code}\n")
            (folder / name).chmod(0o755)
        done = run(tmp_path, script, *parts, PATH=f"{folder}:{os.environ['PATH']}")
        lines = re.findall(r"^(\S+) +\d+ s wall-clock +\d+ s CPU, (.*)$", done.stdout, re.MULTILINE)
        results = dict(lines)
        return done.returncode, results, done.stdout.partition("== skipped\n")[2].splitlines()

    return release


def test_all_parts_run(release):
    assert release() == (0, dict.fromkeys(PARTS, "passed"), ["nothing"])


@pytest.mark.parametrize(
    ("mocks", "failed"),
    [
        ({"python": "exit 1"}, TESTS),
        ({"pytest": "exit 1"}, ["images"]),
        ({"unshare": 'case "$*" in *pytest*) exit 1; esac'}, ENGINES),
        ({"make": '[ "$1" != extras ]'}, [*ENGINES, *TESTS]),
        ({"make": '[ "$1" != simulate ]'}, ["simulate"]),
    ],
)
def test_other_parts_run_after_a_failure(release, mocks, failed):
    code, results, _ = release(**mocks)
    assert (code, results) == (1, dict.fromkeys(PARTS, "passed") | dict.fromkeys(failed, "failed"))


def test_a_second_call_repeats_only_the_plans_that_have_not_passed(release, tmp_path):
    release("chaos", make='echo $2 >>plans; [ "$2" != "CHAOS=--plans 60 --first 61" ]')
    _, results, _ = release("chaos", make="echo $2 >>plans")
    assert results == dict.fromkeys(CHAOS, "passed earlier") | {"chaos-2": "passed"}
    assert re.findall(r"--first (\d+)", (tmp_path / "plans").read_text()) == ["1", "61", "121", "181", "61"]


def test_skipped_parts_are_listed(release):
    code, results, skipped = release("engines", "chaos", unshare="exit 1")
    assert (code, results) == (0, dict.fromkeys(ENGINES, "skipped") | dict.fromkeys(CHAOS, "passed"))
    assert skipped[:2] == [f"{one}: no network namespace here" for one in ENGINES]
    assert skipped[2:] == [f"{one}: not in PARTS" for one in PARTS[2:-4]]


@pytest.mark.parametrize("give_up", [pytest.skip, pytest.fail, sys.exit])
def test_chaos_reports_a_plan_that_gives_up(monkeypatch, tmp_path, give_up):
    plan = SimpleNamespace(carry_out=lambda *_: give_up("no nft"))
    monkeypatch.setattr(chaos, "draw", lambda _: plan)
    monkeypatch.setattr(chaos, "commands", list)
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    assert chaos.run(1).endswith(": no nft")


def test_unknown_part_is_refused(release):
    assert release("tests", "slurm") == (2, {}, [])


@pytest.mark.processes
def test_all_that_ci_may_skip_is_selected_and_listed(release, tmp_path):
    write_tests(tmp_path, [*MARKERS, "long"])
    part = f"tests-{share_of('test_marked.py')}"
    real = f'exec "{sys.executable}" '
    code, _, skipped = release(
        "images",
        part,
        python=real + '"$@" --numprocesses 0',
        pytest=real + '-m pytest --disable-plugin-autoload "$@"',
    )
    assert code == 0
    assert sorted(line for line in skipped if "PARTS" not in line) == [
        f"1 of the tests: no {name}" for name in sorted(MARKERS)
    ]


@pytest.mark.processes
def test_ci_fails_all_other_skips(tmp_path):
    write_tests(tmp_path, MARKERS)
    (tmp_path / "test_unmarked.py").write_text(SKIPPING)
    (tmp_path / "test_file.py").write_text("import pytest\npytest.importorskip('absent')")
    options = "--disable-plugin-autoload", "-p", "tests.tools.skips", "--continue-on-collection-errors"
    command = sys.executable, "-m", "pytest", *options
    assert run(tmp_path, *command).returncode == 0
    done = run(tmp_path, *command, **{VARIABLE: "marked"})
    refused = re.findall(r"^(?:FAILED|ERROR) (?:\S+::)?(\S+)", done.stdout, re.MULTILINE)
    assert (done.returncode, sorted(refused)) == (1, ["test_by_a_mark", "test_file.py", "test_in_its_body"])
    done = run(tmp_path, *command, "test_marked.py", **{VARIABLE: "none"})
    assert f" {len(MARKERS)} failed in " in done.stdout
