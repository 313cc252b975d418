"""Asynchronous gossip is warned of exactly if it mixes no old frame."""

import pytest

from coordinator.schedule.radio_warnings import staleness_warnings
from tests.support.rehearsal import experiment_of, rehearse
from tests.support.rosters import started

STALE = {"aggregation": {"staleness_rounds": 2}, "radio": {"kind": "ideal"}}


@pytest.mark.parametrize(
    ("changes", "is_warned"),
    [
        ({}, True),
        ({"graph": {"kind": "random_pairs"}}, True),
        ({"device": {"cpu_hz": [1e9, 1e9, 1e9, 2e8]}}, False),
        ({"radio": {"kind": "digital", "symmetric": False, "tx_power_dbm": 20}}, False),
    ],
)
def test_the_warning_tells_whether_old_frames_are_mixed(changes, is_warned):
    experiment = experiment_of(**STALE | changes)
    reports = [report for some in rehearse(experiment).reports.values() for report in some]
    mixes_old_frames = any(link.stale_rounds for report in reports for link in report.links.values())
    assert (any(staleness_warnings(experiment)), mixes_old_frames) == (is_warned, not is_warned)


@pytest.mark.parametrize(
    "changes",
    [
        {"runtime": {"clock": "wall"}},
        {"device": {"compute": "measured"}},
        {"aggregation": {"staleness_rounds": 0}},
        {"aggregation": {"kind": "server", "staleness_rounds": 2}},
    ],
)
def test_no_warning_where_devices_may_continue_or_should_wait(changes):
    assert not any(staleness_warnings(experiment_of(**STALE | changes)))


def test_a_run_gives_the_warning():
    [warning] = started(3, "complete", **STALE).warnings()
    assert warning.startswith("aggregation.staleness_rounds = 2 hides no waiting")
