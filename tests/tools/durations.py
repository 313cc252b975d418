"""The record of slow tests, and a pytest plugin that measures tests for it.

`pytest --measure FILE` appends the times of all tests to a file, and `python -m tests.tools.durations FILE`
copies them into the record. These are two steps because the record selects the tests of CI, so it must not
change while CI runs. A test caps the recorded seconds of each share.
"""

import argparse
import hashlib
import json
import os
import re
import sys
import time
from collections.abc import Generator
from contextlib import redirect_stdout
from io import StringIO
from pathlib import Path
from typing import NamedTuple

import psutil
import pytest

RECORD = "tests/slow.txt"
HEADER = "# The slow tests: CPU seconds, wall-clock seconds, marker and name. See docs/developers/testing.md."
SLOW_CPU_S = 0.06
SLOW_WALL_S = 2.0
# Most of these tests compute in processes that are not children of pytest, so their CPU time is unknown.
SLOW_MARKERS = {"processes", "docker", "engines", "gpu", "long", "release"}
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
                "is_slow": cpu_s >= SLOW_CPU_S or wall_s >= SLOW_WALL_S or is_known_as_slow(item),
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


def is_known_as_slow(item: pytest.Function) -> bool:
    """Return whether a test is known to be slow without a measurement."""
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


class Entry(NamedTuple):
    """The line of a test in the record."""

    cpu_s: float
    wall_s: float
    marker: str
    """`release` or `smoke` if the test has that marker, or else `-`."""


def marker_of(item: pytest.Item) -> str:
    return next((name for name in ("release", "smoke") if item.get_closest_marker(name)), "-")


def read_record(root: Path) -> dict[str, Entry]:
    """Return the entries of the record by the names of their tests."""
    if not (root / RECORD).exists():
        return {}
    rows = (line.split(maxsplit=3) for line in (root / RECORD).read_text().splitlines()[1:] if line)
    return {name: Entry(float(cpu_s), float(wall_s), marker) for cpu_s, wall_s, marker, name in rows}


def update_record(root: Path, measurements: list[dict], markers: dict[str, str]) -> None:
    """Enter measurements into the record. Other tests keep their times, unless they no longer exist.

    markers: `marker_of` each test that exists, by its name.
    """
    times = {name: (entry.cpu_s, entry.wall_s) for name, entry in read_record(root).items()}
    for measurement in measurements:
        if measurement["is_slow"]:
            times[measurement["name"]] = measurement["cpu_s"], measurement["wall_s"]
        else:
            times.pop(measurement["name"], None)
    lines = [
        f"{cpu_s:.2f} {wall_s:.1f} {markers[name]} {name}"
        for name, (cpu_s, wall_s) in sorted(times.items())
        if name in markers
    ]
    (root / RECORD).write_text("\n".join([HEADER, *lines]) + "\n")


def wall_s_in_ci(record: dict[str, Entry]) -> float:
    return sum(entry.wall_s for entry in record.values() if entry.marker != "release")


def wall_s_of_smoke(record: dict[str, Entry]) -> float:
    return sum(entry.wall_s for entry in record.values() if entry.marker == "smoke")


class Collector:
    """A pytest plugin that notes the marker of every test, and the tests that belong into the record."""

    def __init__(self) -> None:
        self.markers: dict[str, str] = {}
        self.needed: set[str] = set()

    def pytest_itemcollected(self, item: pytest.Function) -> None:
        name = recorded_name(item.nodeid)
        self.markers[name] = marker_of(item)
        if is_known_as_slow(item) and self.markers[name] != "release":
            self.needed.add(name)


def main() -> None:
    parser = argparse.ArgumentParser(description=f"Update the times and markers of tests in {RECORD}.")
    parser.add_argument("file", type=Path, nargs="?", help="the file that TEST_DURATIONS named")
    file = parser.parse_args().file
    try:
        measurements = [json.loads(line) for line in file.read_text().splitlines()] if file else []
    except (OSError, ValueError) as error:
        parser.exit(2, f"{file}: expected the file that TEST_DURATIONS named: {error}\n")
    collector = Collector()
    with redirect_stdout(StringIO()) as output:
        code = pytest.main(["--collect-only", "-qq"], plugins=[collector])
    if code:
        parser.exit(1, f"{output.getvalue()}{RECORD} is unchanged, since the tests cannot be collected\n")
    update_record(Path.cwd(), measurements, collector.markers)
    record = read_record(Path.cwd())
    in_ci_s = wall_s_in_ci(record)
    smoke_s = wall_s_of_smoke(record)
    sys.stdout.write(f"The tests of CI take {in_ci_s:,.0f} s, and smoke tests {smoke_s:.0f} s.\n")
    if files := " ".join(sorted({file_of(name) for name in collector.needed - record.keys()})):
        sys.stdout.write(f'Some slow tests have no time; run make test-durations FILES="{files}"\n')


if __name__ == "__main__":
    main()
