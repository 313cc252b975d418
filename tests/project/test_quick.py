"""`make test-quick` omits only the tests that are recorded as slow, in files that have not changed."""

import os
import re
import subprocess
import sys

import pytest

from tests.support import ROOT
from tests.support.runs import RUN_WALL_S
from tests.tools.quick import RECORD, changed_files, identify, read_record, write_record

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
"""


@pytest.fixture
def root(tmp_path):
    (tmp_path / "pytest.ini").write_text("[pytest]\nmarkers = processes\n")
    (tmp_path / "tests").mkdir()
    (tmp_path / FILE).write_text(TESTS)
    return tmp_path


def run(root, *command):
    variables = {"PATH": os.environ["PATH"], "PYTHONPATH": ROOT, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    return subprocess.check_output(command, cwd=root, env=variables, text=True, timeout=RUN_WALL_S)


def commit(root):
    run(root, "git", "init")
    run(root, "git", "add", FILE)
    run(root, "git", "-c", "user.name=a", "-c", "user.email=a@example.org", "commit", "--message=Add tests")


def passed(root, *options):
    output = run(root, sys.executable, "-m", "pytest", "-p", "tests.tools.quick", "-rp", *options)
    return re.findall(r"^PASSED .*::test_(.+)", output, re.MULTILINE)


@pytest.mark.processes
def test_fast_unknown_and_changed_tests_run(root):
    commit(root)
    passed(root, "--record-slow", "-p", "xdist", "--numprocesses=1")
    slow = {identify(f"{FILE}::test_{name}")[1] for name in ("computes[0.2]", "forks")}
    assert read_record(root) == {FILE: slow}
    (root / FILE).write_text(TESTS.replace("0.2]", "0.2, 0.15]"))
    assert passed(root, "--quick=HEAD") == ["computes[0]", "computes[0.2]", "computes[0.15]", "forks"]
    commit(root)
    assert passed(root, "--quick=HEAD") == ["computes[0]", "computes[0.15]"]
    assert FILE in changed_files(root, "HEAD~")


def test_unknown_commit_is_refused(root):
    commit(root)
    with pytest.raises(pytest.UsageError, match="since 'mian'"):
        changed_files(root, "mian")


def test_files_newer_than_the_record_have_changed_outside_a_repository(root):
    write_record(root, {FILE: {"abcdef"}})
    assert changed_files(root, "HEAD") == []
    os.utime(root / RECORD, (0, 0))
    assert changed_files(root, "HEAD") == [FILE]
