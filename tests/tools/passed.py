"""A pytest plugin with which an interrupted or failed run continues.

`--passed FILE` omits the tests that the file lists, and adds each test that passes. The caller names a new
file whenever the source changes. A line also has a hash of the test's own file, so that editing one test file
repeats only its tests.
"""

from functools import cache
from hashlib import sha256
from pathlib import Path

import pytest

from tests.tools.durations import file_of, recorded_name


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--passed", metavar="FILE", help="omit the tests in FILE, and add those that pass")


def pytest_configure(config: pytest.Config) -> None:
    if config.option.passed:
        config.pluginmanager.register(Progress(config))


class Progress:
    """Workers deselect tests while they collect; the main process then writes the file."""

    def __init__(self, config: pytest.Config) -> None:
        self.root = config.rootpath
        self.file = Path(config.option.passed).resolve()
        self.before = set(self.file.read_text().splitlines()) if self.file.exists() else set()
        self.writes = not hasattr(config, "workerinput")
        self.outcomes: dict[str, list[bool]] = {}

    def pytest_report_header(self) -> str:
        return f"passed earlier on this source, and omitted: {len(self.before)} tests"

    def pytest_collection_modifyitems(self, config: pytest.Config, items: list[pytest.Item]) -> None:
        lines = {item: self.line_of(item.nodeid) for item in items}
        config.hook.pytest_deselected(items=[item for item in items if lines[item] in self.before])
        items[:] = [item for item in items if lines[item] not in self.before]

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if not self.writes:
            return
        line = self.line_of(report.nodeid)
        outcomes = self.outcomes.setdefault(line, [])
        outcomes.append(report.passed)
        # An interrupted test is torn down without a report of its call.
        if report.when == "teardown" and len(outcomes) >= 3 and all(outcomes):
            with self.file.open("a") as stream:
                stream.write(f"{line}\n")

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        if session.exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED and self.before:
            session.exitstatus = pytest.ExitCode.OK

    def line_of(self, node_id: str) -> str:
        return f"{hash_of(self.root / file_of(node_id))} {recorded_name(node_id)}"


@cache
def hash_of(file: Path) -> str:
    return sha256(file.read_bytes()).hexdigest()[:12]
