"""A pytest plugin that selects the tests of `make test-quick`, `test`, `test-slow` and `test-rest`.

These targets omit the tests with the marker `release`. Each other test belongs to the first part that fits:

- `long`, if it has that marker.
- `quick`, if the record does not list it as slow, or if its file has changed. So a new test is always quick.
- `smoke`, if it has that marker.
- `slow` otherwise.

In CI, a test fails if it would escape the cap on the recorded seconds.
"""

import os
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.tools.durations import (
    RECORD,
    Entry,
    file_of,
    marker_of,
    must_be_recorded,
    read_record,
    recorded_name,
)

PARTS = ("long", "quick", "smoke", "slow")
VARIABLE = "HEARSAY_TEST_RECORD"
"""If it is set, slow tests must be in the record, with their markers."""
COPY_WALL_S = 60
"""Copying the project gives its files modification times that differ by less than this."""


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--part", action="append", choices=PARTS, help="run this part; may be repeated")
    parser.addoption(
        "--since", default="HEAD", metavar="COMMIT", help="tests in files that differ from COMMIT are quick"
    )


def pytest_configure(config: pytest.Config) -> None:
    if config.option.part:
        changed = changed_files(config.rootpath, config.option.since)
        slow = {name for name in read_record(config.rootpath) if file_of(name) not in changed}
        config.pluginmanager.register(Selector(slow))
        if os.environ.get(VARIABLE):
            config.pluginmanager.register(RecordCheck(read_record(config.rootpath)))


class RecordCheck:
    """Fails a test that the record lacks although it is slow, or that it lists with another marker."""

    def __init__(self, record: dict[str, Entry]) -> None:
        self.record = record

    def pytest_runtest_setup(self, item: pytest.Function) -> None:
        entry = self.record.get(recorded_name(item.nodeid))
        if entry is None and must_be_recorded(item):
            fault = f"lacks this slow test; run make test-durations FILES={file_of(item.nodeid)}"
        elif entry is not None and entry.marker != marker_of(item):
            fault = "has another marker for this test; run python -m tests.tools.durations"
        else:
            return
        pytest.fail(f"{RECORD} {fault}, and commit the record", pytrace=False)


class Selector:
    """Deselects the tests of other parts."""

    def __init__(self, slow: set[str]) -> None:
        self.slow = slow

    def part_of(self, item: pytest.Item) -> str:
        if item.get_closest_marker("long"):
            return "long"
        if recorded_name(item.nodeid) not in self.slow:
            return "quick"
        return "smoke" if item.get_closest_marker("smoke") else "slow"

    def pytest_collection_modifyitems(self, config: pytest.Config, items: list[pytest.Item]) -> None:
        kept = []
        omitted = []
        for item in items:
            if self.part_of(item) in config.option.part:
                kept.append(item)
            else:
                omitted.append(item)
        config.hook.pytest_deselected(items=omitted)
        items[:] = kept


def changed_files(root: Path, commit: str) -> set[str]:
    """Return the files that differ from a commit or, outside a repository, are newer than the record."""
    if not is_repository(root):
        recorded = {file_of(name) for name in read_record(root)}
        return {file for file in recorded if is_newer(root / file, root / RECORD)}
    files = set()
    for arguments in (["diff", "--name-only", commit], ["ls-files", "--others", "--exclude-standard"]):
        git = run_git(root, *arguments, "--", "tests")
        if git.returncode:
            raise pytest.UsageError(f"cannot list the changes since {commit!r}: {git.stderr.strip()}")
        files.update(git.stdout.splitlines())
    return files


def is_repository(root: Path) -> bool:
    """Return whether git is installed and finds a commit here. It refuses the clone of another user."""
    if not (root / ".git").exists() or not shutil.which("git"):
        return False
    return run_git(root, "rev-parse", "--verify", "HEAD").returncode == 0


def is_newer(file: Path, record: Path) -> bool:
    return file.exists() and file.stat().st_mtime > record.stat().st_mtime + COPY_WALL_S


def run_git(root: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(["git", *arguments], cwd=root, capture_output=True, text=True)
