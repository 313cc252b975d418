"""A pytest plugin with which `.ci/run` fails a skipped test that `make test-release` would not select.

Otherwise no command would run such a test, and its failures would go unnoticed.
"""

import os
from collections.abc import Generator

import pytest

VARIABLE = "HEARSAY_TEST_SKIPS"
"""Which tests may be skipped: `marked`, those with one of the markers below, or `none`. Without it, all."""
MARKERS = ("release", "optional", "gpu", "docker")
"""tests/tools/release.sh selects these."""


@pytest.hookimpl(wrapper=True, tryfirst=True)  # outermost, to see which skips are expected failures
def pytest_runtest_makereport(item: pytest.Item) -> Generator:
    report = yield
    if os.environ.get(VARIABLE) == "none" or not any(map(item.get_closest_marker, MARKERS)):
        refuse_skip_(report)
    return report


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report() -> Generator:
    """Refuse to skip a whole file, since no marker can select its tests."""
    report = yield
    refuse_skip_(report)
    return report


def refuse_skip_(report: pytest.TestReport | pytest.CollectReport) -> None:
    if report.skipped and not hasattr(report, "wasxfail") and os.environ.get(VARIABLE):
        *_, reason = report.longrepr
        report.outcome = "failed"
        report.longrepr = (
            f"{reason}\nThis test would run neither in CI nor in make test-release. Mark it `release` if CI "
            "does not install what it needs, or `optional` if that depends on the host."
        )
