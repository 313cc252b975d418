"""The record of slow tests, and a pytest plugin that measures tests for it.

`pytest --measure FILE` appends the times of all tests to a file, and `python -m tests.tools.durations FILE`
copies them into the record. These are two steps because the record divides the tests between two stages of
CI, so it must not change while CI runs.
"""

import argparse
import hashlib
import json
import os
import re
import time
from collections.abc import Generator
from functools import cache
from pathlib import Path

import psutil
import pytest

RECORD = "tests/slow.txt"
HEADER = "# The slow tests: CPU seconds, wall-clock seconds and name. See docs/developers/testing.md."
SLOW_CPU_S = 0.06
SLOW_WALL_S = 2.0
# These tests compute in processes that are not children of pytest, so most of their CPU time is unknown.
SLOW_MARKERS = {"processes", "docker", "engines", "gpu"}
SLOW_FIXTURES = {"commands", "browser"}


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--measure", metavar="FILE", help="append the times of all tests to FILE")


def pytest_configure(config: pytest.Config) -> None:
    if not config.option.measure:
        return
    config.pluginmanager.register(Timer())
    if not hasattr(config, "workerinput"):
        file = Path(config.option.measure).resolve()
        try:
            file.open("a").close()
        except OSError as error:
            raise pytest.UsageError(f"cannot write the times to {file}: {error.strerror}") from None
        config.pluginmanager.register(Writer(file))


class Timer:
    """Times each test with its fixtures. Workers send the result to the main process in their reports."""

    def pytest_runtest_logstart(self) -> None:
        self.began_cpu_s = used_cpu_s()
        self.began_wall_s = time.monotonic()

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self, item: pytest.Function) -> Generator:
        report = yield
        if report.when == "teardown":  # until then, a test may have replaced the clocks
            cpu_s = used_cpu_s() - self.began_cpu_s
            wall_s = time.monotonic() - self.began_wall_s
            report.measurement = {
                "name": recorded_name(item.nodeid),
                "cpu_s": cpu_s,
                "wall_s": wall_s,
                "is_slow": cpu_s >= SLOW_CPU_S or wall_s >= SLOW_WALL_S or uses_other_processes(item),
            }
        return report


class Writer:
    """Appends a line of JSON per test to a file, and prints the CPU time of the whole run."""

    def __init__(self, file: Path) -> None:
        self.file = file
        self.began_cpu_s = host_cpu_s()

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if report.when == "teardown":
            with self.file.open("a") as stream:
                stream.write(json.dumps(report.measurement) + "\n")

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        terminalreporter.write_line(f"The host used {host_cpu_s() - self.began_cpu_s:.0f} s of CPU time.")


def uses_other_processes(item: pytest.Function) -> bool:
    markers = {marker.name for marker in item.iter_markers()}
    return bool(SLOW_MARKERS & markers or SLOW_FIXTURES.intersection(item.fixturenames))


def used_cpu_s() -> float:
    """Return the CPU time of this process and of its children that have ended."""
    times = os.times()
    return time.process_time() + times.children_user + times.children_system


def host_cpu_s() -> float:
    times = psutil.cpu_times()
    return times.user + times.nice + times.system


def recorded_name(node_id: str) -> str:
    """Return the name of a test in the record. A hash replaces parameters that are long or unprintable."""
    function, bracket, parameters = node_id.partition("[")
    if not bracket or re.fullmatch(r"[ -~]{1,40}", parameters):
        return node_id
    return f"{function}[#{hashlib.sha256(parameters.encode()).hexdigest()[:6]}]"


def file_of(name: str) -> str:
    return name.partition("::")[0]


def read_record(root: Path) -> dict[str, str]:
    """Return the lines of the record by the names of their tests."""
    if not (root / RECORD).exists():
        return {}
    lines = (root / RECORD).read_text().splitlines()[1:]
    return {line.split(maxsplit=2)[-1]: line for line in lines if line}


def update_record(root: Path, measurements: list[dict]) -> None:
    """Enter measurements into the record. Other tests keep their lines, unless their function is gone."""
    record = read_record(root)
    for measurement in measurements:
        if measurement["is_slow"]:
            record[measurement["name"]] = "{cpu_s:.2f} {wall_s:.1f} {name}".format_map(measurement)
        else:
            record.pop(measurement["name"], None)

    @cache
    def functions_in(file: Path) -> list[str]:
        return re.findall(r"\btest\w+", file.read_text()) if file.exists() else []

    lines = [HEADER]
    for name, line in sorted(record.items()):
        function = name.partition("[")[0].rpartition("::")[2]
        if function in functions_in(root / file_of(name)):
            lines.append(line)
    (root / RECORD).write_text("\n".join(lines) + "\n")


def main() -> None:
    parser = argparse.ArgumentParser(description=f"Copy the times of tests into {RECORD}.")
    parser.add_argument("file", type=Path, help="the file that TEST_DURATIONS named")
    file = parser.parse_args().file
    try:
        measurements = [json.loads(line) for line in file.read_text().splitlines()]
    except (OSError, ValueError) as error:
        parser.exit(2, f"{file}: expected the file that TEST_DURATIONS named: {error}\n")
    update_record(Path.cwd(), measurements)


if __name__ == "__main__":
    main()
