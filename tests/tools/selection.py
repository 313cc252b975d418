"""A pytest plugin that selects the tests of `make test`, or those of one share of CI.

A test is slow if tests/slow.txt lists it, or if its markers or fixtures show that.

- `--quick` omits the slow tests, except those with the marker `smoke`.
- `--share K` omits the costly tests of all other shares. A slow test is costly unless it is recorded below
  half a second, or opens what a release has stored.

Neither omits a test whose file has changed.
"""

import shutil
import subprocess
from pathlib import Path

import pytest

from tests.tools.durations import RECORD, Entry, file_of, is_known_as_slow, read_record, recorded_name
from tests.tools.shares import SHARES, container_share_of, share_of

COSTLY_WALL_S = 0.5
COPY_WALL_S = 60
"""Copying the project gives its files modification times that differ by less than this."""


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--quick", action="store_true", help="omit the slow tests")
    parser.addoption("--share", choices=SHARES, help="omit the costly tests of other shares")
    parser.addoption(
        "--since", default="HEAD", metavar="COMMIT", help="omit no file that differs from COMMIT"
    )


def pytest_configure(config: pytest.Config) -> None:
    if config.option.quick or config.option.share:
        changed = changed_files(config.rootpath, config.option.since)
        config.pluginmanager.register(Selector(read_record(config.rootpath), changed, config.option.share))


class Selector:
    """Deselects the slow tests, or with a share only the costly ones of other shares."""

    def __init__(self, record: dict[str, Entry], changed: set[str], share: str | None) -> None:
        self.record = record
        self.changed = changed
        self.share = share

    def is_selected(self, item: pytest.Function) -> bool:
        name = recorded_name(item.nodeid)
        entry = self.record.get(name)
        if file_of(name) in self.changed or not (entry or is_known_as_slow(item)):
            return True
        if self.share is None:
            return item.get_closest_marker("smoke") is not None
        if item.get_closest_marker("docker"):
            return container_share_of(name) == self.share
        return not is_costly(name, entry) or share_of(file_of(name)) == self.share

    def pytest_collection_modifyitems(self, config: pytest.Config, items: list[pytest.Function]) -> None:
        omitted = [item for item in items if not self.is_selected(item)]
        config.hook.pytest_deselected(items=omitted)
        items[:] = filter(self.is_selected, items)


def is_costly(name: str, entry: Entry | None) -> bool:
    """Return whether a slow test runs only in the share of its file; entry: None if it is not recorded."""
    return not name.startswith("tests/releases/") and (entry is None or entry.wall_s >= COSTLY_WALL_S)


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
