"""The targets of the Makefile select tests, continue after an interruption, and record the slow ones."""

import os
import re
import shutil
import subprocess
import sys
from collections import Counter
from contextlib import suppress
from pathlib import Path

import pytest

from tests.support import ROOT
from tests.support.runs import RUN_WALL_S
from tests.tools.durations import RECORD, file_of, read_record, recorded_name, update_record, wall_s_of_smoke
from tests.tools.passed import hash_of
from tests.tools.selection import changed_files, is_costly
from tests.tools.shares import SHARES, SHARES_OF_CONTAINERS, TURN, share_of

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
OWN_SHARE = share_of(FILE)
OTHER_SHARE = SHARES[SHARES.index(OWN_SHARE) - 1]
needs_git = pytest.mark.skipif(not shutil.which("git"), reason="needs git")


@pytest.fixture
def root(tmp_path):
    """Return a project with one test file, whose slow tests are recorded."""
    (tmp_path / "pytest.ini").write_text(
        "[pytest]\nmarkers =\n processes\n smoke\n long\n release\n docker\n"
    )
    (tmp_path / ".venv").mkdir()
    (tmp_path / "tests").mkdir()
    (tmp_path / FILE).write_text(TESTS)
    update_record(tmp_path, [measurement(name) for name in SLOW], markers(SLOW))
    return tmp_path


def measurement(name, is_slow=True):
    wall_s = 0.2 if name.startswith("computes") else 9
    return {"name": f"{FILE}::test_{name}", "cpu_s": 9, "wall_s": wall_s, "is_slow": is_slow}


def markers(names):
    return {f"{FILE}::test_{name}": "smoke" if name == "smoke" else "-" for name in names}


def recorded(root):
    return [name.partition("::test_")[2] for name in read_record(root)]


def run(root, *command):
    variables = {"PATH": os.environ["PATH"], "PYTHONPATH": ROOT, "PYTEST_ADDOPTS": "-v"}
    return subprocess.check_output(command, cwd=root, env=variables, text=True, timeout=RUN_WALL_S)


def commit(root, file=FILE):
    run(root, "git", "init")
    run(root, "git", "add", file)
    run(root, "git", "-c", "user.name=a", "-c", "user.email=a@example.org", "commit", "--message=Add tests")


def make(root, *arguments):
    """Run a target of the real Makefile, and return the tests that have passed."""
    installed = ["--old-file=.venv/dev.installed", f"BIN={Path(sys.executable).parent}"]
    output = run(root, "make", "--file", ROOT / "Makefile", *installed, "TEST_WORKERS=0", *arguments)
    return re.findall(r"::test_(\S+) PASSED", output)


@pytest.mark.processes
def test_a_share_omits_only_the_costly_tests_of_others(root):
    assert make(root, "test") == ["computes[0]", "smoke"]
    assert make(root, "test-share", f"SHARE={OTHER_SHARE}") == ["computes[0]", "computes[0.2]"]
    everything = ["computes[0]", "computes[0.2]", "forks", "smoke", "long"]
    assert make(root, "test-share", f"SHARE={OWN_SHARE}") == make(root, "test-files") == everything


@pytest.mark.processes
def test_an_unrecorded_slow_test_runs_in_the_share_of_its_file(root):
    (root / RECORD).unlink()
    assert make(root, "test") == ["computes[0]", "computes[0.2]", "smoke"]
    assert "forks" in make(root, "test-share", f"SHARE={OWN_SHARE}")


@needs_git
@pytest.mark.processes
def test_changed_files_always_run(root):
    commit(root)
    (root / FILE).write_text(TESTS.replace("0.2]", "0.2, 0.01]"))
    assert changed_files(root, "HEAD") == {FILE, RECORD}
    commit(root)
    assert make(root, "test") == ["computes[0]", "computes[0.01]", "smoke"]
    everything = ["computes[0]", "computes[0.2]", "computes[0.01]", "forks", "smoke"]
    assert make(root, "test", "SINCE=HEAD~") == everything
    assert make(root, "test-share", f"SHARE={OTHER_SHARE}", "SINCE=HEAD~") == [*everything, "long"]


@pytest.mark.processes
def test_each_container_test_is_in_one_share(root):
    tests = (f"@pytest.mark.docker\ndef test_{name}(): pass\n" for name in "abcdef")
    (root / FILE).write_text("".join(["import pytest\n", *tests]))
    command = sys.executable, "-m", "pytest", "--disable-plugin-autoload", "-p", "tests.tools.selection"
    outputs = [run(root, *command, f"--share={share}") for share in SHARES_OF_CONTAINERS]
    assert sorted(re.findall(r"::test_(\S+) PASSED", "".join(outputs))) == list("abcdef")


def test_stored_releases_belong_to_every_share():
    assert not is_costly("tests/releases/test_format3.py::test_opens", None)


@pytest.mark.processes
@pytest.mark.parametrize(
    ("workers", "fault"), [(1, "assert False"), (0, "raise KeyboardInterrupt"), (0, "pytest.skip()")]
)
def test_a_run_continues_with_what_has_not_passed(root, workers, fault):
    """A failed, an interrupted and a skipped test of the generated project must each run again."""
    other = root / "tests/test_b.py"
    other.write_text(f"import os, pytest\ndef test_b():\n    if os.path.exists('fault'):\n        {fault}")
    (root / "fault").touch()
    arguments = "test-files", "PASSED=passed", f"TEST_WORKERS={workers}"
    with suppress(subprocess.CalledProcessError):
        make(root, *arguments)
    (root / "fault").unlink()
    assert make(root, "test-files", "PASSED=passed") == ["b"]
    assert make(root, *arguments) == []
    other.write_text(other.read_text() + "\n")
    assert make(root, "test-files", "PASSED=passed") == ["b"]


def test_a_test_is_repeated_if_a_test_file_that_it_imports_changes(root):
    other = root / "tests/test_b.py"
    other.write_text("from tests.test_a import time")
    before = hash_of(other, root)
    (root / FILE).write_text("time = 0")
    assert hash_of(other, root) != before


@needs_git
def test_the_turn_advances_once_for_each_landing(root):
    turn = root / TURN
    turn.parent.mkdir()
    turn.write_text(f"{SHARES[-1]} 0123abc\n")
    commit(root, TURN)
    landed = run(root, "git", "rev-parse", "HEAD").strip()
    for _ in range(2):
        make(root, "next-share", f"LANDED={landed[:8]}", f"PYTHON={sys.executable}")
        assert turn.read_text().split() == [SHARES[0], landed]
    with pytest.raises(subprocess.CalledProcessError):
        make(root, "next-share", "LANDED=mian", f"PYTHON={sys.executable}")
    assert turn.read_text().split() == [SHARES[0], landed]


def test_the_due_share_exists():
    assert (ROOT / TURN).read_text().split()[0] in SHARES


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
    assert "test-durations" not in output
    (root / RECORD).unlink()
    assert f'make test-durations FILES="{FILE}"' in run(root, sys.executable, "-m", "tests.tools.durations")


def test_recorded_seconds_stay_within_their_caps():
    """Make room by making tests cheaper, or by adding a share. The caps stay, since CI has 30 minutes."""
    record = read_record(ROOT)
    wall_s = Counter()
    for name, entry in record.items():
        if entry.marker == "-":
            wall_s[share_of(file_of(name)) if is_costly(name, entry) else "always"] += entry.wall_s
    always_s = wall_s.pop("always")
    assert 0 < always_s + max(wall_s.values()) <= 2100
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
