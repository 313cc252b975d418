"""A pytest plugin that records the slow tests (`make test-durations`) and omits them (`make test-quick`).

The record has a line per test file, with its path and a short hash of the name of each slow test. It lists
only slow tests, so an unknown test always runs.
"""

import hashlib
import os
import subprocess
import time

import pytest

RECORD = "tests/slow.txt"
HEADER = "# Written by `make test-durations`: each test file, and hashes of the names of its slow tests."
SLOW_CPU_S = 0.06
SLOW_WALL_S = 2.0
# These tests compute in processes that are not children of pytest, so their CPU time is unknown.
SLOW_MARKERS = {"processes", "docker", "engines", "gpu"}
SLOW_FIXTURES = {"commands", "browser"}


def pytest_addoption(parser):
    parser.addoption(
        "--quick", metavar="COMMIT", help="omit slow tests, except in files that differ from COMMIT"
    )
    parser.addoption("--record-slow", action="store_true", help=f"update {RECORD} for the files that run")


def pytest_configure(config):
    if config.option.quick is not None:
        slow = read_record(config.rootpath)
        for file in changed_files(config.rootpath, config.option.quick):
            slow.pop(file, None)
        config.pluginmanager.register(Selector(slow))
    if config.option.record_slow:
        config.pluginmanager.register(Recorder())


class Selector:
    """Deselects the slow tests."""

    def __init__(self, slow):
        self.slow = slow

    def pytest_collection_modifyitems(self, config, items):
        kept = []
        omitted = []
        for item in items:
            file, digest = identify(item.nodeid)
            if digest in self.slow.get(file, ()):
                omitted.append(item)
            else:
                kept.append(item)
        config.hook.pytest_deselected(items=omitted)
        items[:] = kept


class Recorder:
    """Times each test with its fixtures. Workers send the result to the main process in their reports."""

    def __init__(self):
        self.slow = {}

    def pytest_runtest_logstart(self):
        self.began_cpu_s = used_cpu_s()
        self.began_wall_s = time.monotonic()

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self, item):
        report = yield
        report.is_slow = is_slow(
            cpu_s=used_cpu_s() - self.began_cpu_s,
            wall_s=time.monotonic() - self.began_wall_s,
            markers=[marker.name for marker in item.iter_markers()],
            fixtures=item.fixturenames,
        )
        return report

    def pytest_runtest_logreport(self, report):
        file, digest = identify(report.nodeid)
        digests = self.slow.setdefault(file, set())
        if report.when == "teardown" and report.is_slow:
            digests.add(digest)

    def pytest_sessionfinish(self, session, exitstatus):
        is_complete = exitstatus in (pytest.ExitCode.OK, pytest.ExitCode.TESTS_FAILED)
        if is_complete and not hasattr(session.config, "workerinput"):
            root = session.config.rootpath
            write_record(root, read_record(root) | self.slow)


def is_slow(*, cpu_s, wall_s, markers, fixtures):
    if SLOW_MARKERS.intersection(markers) or SLOW_FIXTURES.intersection(fixtures):
        return True
    return cpu_s >= SLOW_CPU_S or wall_s >= SLOW_WALL_S


def used_cpu_s():
    """Return the CPU time of this process and of its children that have ended."""
    times = os.times()
    return time.process_time() + times.children_user + times.children_system


def identify(node_id):
    """Return the file of a test, and the hash of its name and parameters."""
    file, _, name = node_id.partition("::")
    return file, hashlib.sha256(name.encode()).hexdigest()[:6]


def read_record(root):
    """Return the hashes of the slow tests by file."""
    if not (root / RECORD).exists():
        return {}
    rows = [line.split() for line in (root / RECORD).read_text().splitlines()[1:] if line]
    return {file: set(digests) for file, *digests in rows}


def write_record(root, slow):
    lines = [HEADER]
    for file, digests in sorted(slow.items()):
        if digests and (root / file).exists():
            lines.append(" ".join([file, *sorted(digests)]))
    (root / RECORD).write_text("\n".join(lines) + "\n")


def changed_files(root, commit):
    """Return the files that differ from a commit or, outside a repository, are newer than the record."""
    if not (root / ".git").exists():
        files = [file for file in read_record(root) if (root / file).exists()]
        return [file for file in files if (root / file).stat().st_mtime > (root / RECORD).stat().st_mtime]
    files = []
    for arguments in (["diff", "--name-only", commit], ["ls-files", "--others", "--exclude-standard"]):
        git = subprocess.run(["git", *arguments, "--", "tests"], cwd=root, capture_output=True, text=True)
        if git.returncode:
            raise pytest.UsageError(f"cannot list the changes since {commit!r}: {git.stderr.strip()}")
        files += git.stdout.splitlines()
    return files
