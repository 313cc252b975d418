"""A pytest plugin with which an interrupted or failed run continues.

`--passed FILE` omits the tests that the file lists, and adds each test that passes. The caller names a new
file whenever the source changes. A line also has a hash of the test's file, with the test files that it
imports, so that editing one of those repeats only its tests.
"""

import re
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
        # All at once, since a file may be edited between its collection and its first test.
        root = config.rootpath
        files = (*root.glob("test_*.py"), *root.glob("tests/**/test_*.py"))
        self.hashes = {str(file.relative_to(root)): hash_of(file, root) for file in files}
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
        return f"{self.hashes[file_of(node_id)]} {recorded_name(node_id)}"


def hash_of(file: Path, root: Path) -> str:
    text = file.read_text()
    modules = re.findall(r"^from (tests[\w.]*\.test_\w+) import", text, re.MULTILINE)
    imported = (root / f"{module.replace('.', '/')}.py" for module in modules)
    text += "".join(hash_of(one, root) for one in imported if one != file and one.exists())
    return sha256(text.encode()).hexdigest()[:12]
