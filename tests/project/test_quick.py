"""The targets of the Makefile run each test of CI exactly once between them, and record the slow ones."""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support import ROOT
from tests.support.runs import RUN_WALL_S
from tests.tools.durations import (
    RECORD,
    read_record,
    recorded_name,
    update_record,
    wall_s_in_ci,
    wall_s_of_smoke,
)
from tests.tools.quick import VARIABLE, changed_files

FILE = "tests/test_a.py"
TESTS = """
import time, pytest

@pytest.mark.parametrize("cpu_s", [0, 0.2])
def test_computes(cpu_s):
    end_s = time.process_time() + cpu_s
    while time.process_time() < end_s:
        pass

@pytest.mark.processes
def test_forks():
    pass

@pytest.mark.processes
@pytest.mark.smoke
def test_smoke():
    pass

@pytest.mark.processes
@pytest.mark.long
def test_long():
    pass

@pytest.mark.release
@pytest.mark.parametrize("_", [0, pytest.param(1, marks=pytest.mark.long)])
def test_release(_):
    pass
"""
SLOW = ["computes[0.2]", "forks", "long", "smoke"]
needs_git = pytest.mark.skipif(not shutil.which("git"), reason="needs git")


@pytest.fixture
def root(tmp_path):
    """Return a project with one test file, whose slow tests are recorded."""
    (tmp_path / "pytest.ini").write_text("[pytest]\nmarkers =\n processes\n smoke\n long\n release\n")
    (tmp_path / ".venv").mkdir()
    (tmp_path / "tests").mkdir()
    (tmp_path / FILE).write_text(TESTS)
    update_record(tmp_path, [measurement(name) for name in SLOW], markers(SLOW))
    return tmp_path


def measurement(name, is_slow=True):
    return {"name": f"{FILE}::test_{name}", "cpu_s": 9, "wall_s": 9, "is_slow": is_slow}


def markers(names):
    return {f"{FILE}::test_{name}": "smoke" if name == "smoke" else "-" for name in names}


def recorded(root):
    return [name.partition("::test_")[2] for name in read_record(root)]


def run(root, *command):
    variables = {"PATH": os.environ["PATH"], "PYTHONPATH": ROOT, "PYTEST_ADDOPTS": "-v"}
    return subprocess.check_output(command, cwd=root, env=variables, text=True, timeout=RUN_WALL_S)


def commit(root):
    run(root, "git", "init")
    run(root, "git", "add", FILE)
    run(root, "git", "-c", "user.name=a", "-c", "user.email=a@example.org", "commit", "--message=Add tests")


def make(root, *arguments):
    """Run a target of the real Makefile, and return the tests that have passed."""
    installed = ["--old-file=.venv/dev.installed", f"BIN={Path(sys.executable).parent}"]
    output = run(root, "make", "--file", ROOT / "Makefile", *installed, "TEST_WORKERS=0", *arguments)
    return re.findall(r"::test_(\S+) PASSED", output)


@pytest.mark.processes
def test_stages_of_ci_run_and_measure_each_test_once_outside_a_repository(root):
    before = read_record(root)
    assert make(root, "test", "TEST_DURATIONS=times") == ["computes[0]", "smoke"]
    assert make(root, "test-slow", "TEST_DURATIONS=times") == ["computes[0.2]", "forks"]
    assert make(root, "test-long", "TEST_DURATIONS=times") == ["long"]
    assert make(root, "test-rest") == ["computes[0.2]", "forks", "long"]
    assert read_record(root) == before
    (root / RECORD).unlink()
    run(root, sys.executable, "-m", "tests.tools.durations", "times")
    assert set(recorded(root)) >= set(SLOW)


@needs_git
@pytest.mark.processes
def test_unknown_tests_and_changed_files_are_quick(root):
    commit(root)
    (root / FILE).write_text(TESTS.replace("0.2]", "0.2, 0.01]"))
    assert changed_files(root, "HEAD") == {FILE, RECORD}
    commit(root)
    assert make(root, "test-quick") == ["computes[0]", "computes[0.01]"]
    everything = ["computes[0]", "computes[0.2]", "computes[0.01]", "forks", "smoke"]
    assert make(root, "test", "SINCE=HEAD~") == everything


@pytest.mark.processes
def test_times_of_workers_are_recorded(root):
    (root / RECORD).unlink()
    make(root, "test-durations", "TEST_WORKERS=1")
    assert recorded(root) == SLOW
    cpu_s, wall_s, _ = read_record(root)[f"{FILE}::test_computes[0.2]"]
    assert 0.2 <= cpu_s < 1
    assert wall_s >= 0.2


def test_record_loses_only_fast_and_deleted_tests(root):
    existing = markers(["computes[0.2]", "computes[a  b]", "forks_twice", "long", "smoke"])
    update_record(root, [measurement("smoke", is_slow=False), measurement("computes[a  b]")], existing)
    assert recorded(root) == ["computes[0.2]", "computes[a  b]", "long"]


@pytest.mark.processes
def test_record_follows_markers_and_parameters(root):
    (root / FILE).write_text(TESTS.replace("0.2]", "0.3]").replace("long\ndef", "release\ndef"))
    output = run(root, sys.executable, "-m", "tests.tools.durations")
    assert recorded(root) == ["forks", "long", "smoke"]
    assert [entry.marker for entry in read_record(root).values()] == ["-", "release", "smoke"]
    assert "The tests of CI take 18 s, and smoke tests 9 s." in output
    assert "unrecorded" not in output
    (root / RECORD).unlink()
    assert f'make test-durations FILES="{FILE}"' in run(root, sys.executable, "-m", "tests.tools.durations")


@pytest.mark.processes
def test_ci_fails_slow_tests_that_would_escape_the_cap(root):
    wrong = markers(SLOW) | {f"{FILE}::test_smoke": "release"}
    update_record(root, [measurement("forks", is_slow=False)], wrong)
    assert make(root, "test") == ["computes[0]", "forks", "smoke"]
    with pytest.raises(subprocess.CalledProcessError) as failed:
        make(root, "test", f"{VARIABLE}=required")
    assert "1 passed, 4 deselected, 2 errors" in failed.value.output
    assert f"lacks this slow test; run make test-durations FILES={FILE}" in failed.value.output
    assert "has another marker for this test" in failed.value.output


def test_recorded_seconds_stay_within_their_caps():
    """Make room by thinning tests, or by marking them `release`. The caps stay, since CI has 90 minutes."""
    record = read_record(ROOT)
    assert 0 < wall_s_in_ci(record) <= 11_000
    assert 0 < wall_s_of_smoke(record) <= 100


def test_long_parameters_get_short_and_distinct_names():
    names = {recorded_name(f"test_a[{'x' * 100}{end}]") for end in "ab"}
    assert [len(name) for name in names] == [len("test_a[#123456]")] * 2


@needs_git
def test_unknown_commit_is_refused(root):
    commit(root)
    with pytest.raises(pytest.UsageError, match="since 'mian'"):
        changed_files(root, "mian")


@pytest.mark.parametrize("has_unreadable_repository", [False, True])
def test_without_git_edited_files_have_changed_and_copied_ones_have_not(root, has_unreadable_repository):
    if has_unreadable_repository:
        (root / ".git").touch()
    os.utime(root / RECORD, (0, 0))
    assert changed_files(root, "HEAD") == {FILE}
    os.utime(root / FILE, (5, 5))
    assert changed_files(root, "HEAD") == set()
