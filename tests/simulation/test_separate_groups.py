"""A merged report names groups of sites that never met, and no others."""

import pytest

from coordinator.results.outcome import report
from coordinator.results.sites.merge import merge_sites
from tests.simulation.plan import COORDINATOR, Fault, Plan, merged
from tests.simulation.runner import simulate
from tests.simulation.standalone import Standalone

FOUR = {"devices": 4, "rounds": 5, "graph": {"kind": "complete"}, "runtime": {"start_devices": 2}}
PAIRS = {"graph": {"kind": "random_pairs"}}


def warnings_of(fleet, devices):
    folders = [fleet.site_folder(device) for device in devices]
    host = fleet.host(COORDINATOR)
    return str(
        fleet.world.call(host, lambda: report(merge_sites(folders, fleet.folder), draws=False)).warnings
    )


@pytest.mark.parametrize("settings", [{"rounds": 1}, PAIRS, {"aggregation": {"kind": "tree"}}])
def test_sites_that_start_after_the_others_have_finished_are_named(settings):
    late = Fault("late", 2, 99), Fault("late", 3, 99)
    with Standalone.run(Plan("standalone", late, merged(FOUR, settings))) as fleet:
        fleet.start(2)
        fleet.start(3)
        fleet.finish()
        assert "never met ([0, 1], [2, 3])" in warnings_of(fleet, range(4))
        assert "never met ([0, 1], [2, 3])" in warnings_of(fleet, (0, 1, 2))
        assert "never met" not in warnings_of(fleet, (0, 1))


@pytest.mark.parametrize(
    ("settings", "faults", "devices"),
    [
        ({}, (Fault("late", 2, 1), Fault("late", 3, 1)), range(4)),
        ({"aggregation": {"kind": "none"}}, (), range(4)),
        (PAIRS | {"rounds": 1}, (), range(4)),
        ({"devices": 6, "rounds": 1, "graph": {"kind": "ring"}, "runtime": {"start_devices": 0}}, (), (0, 3)),
    ],
    ids=["late sites", "isolated", "pairs by chance", "folders are missing"],
)
def test_sites_of_one_run_get_no_warning(settings, faults, devices):
    with Standalone.run(Plan("standalone", faults, merged(FOUR, settings))) as fleet:
        assert "never met" not in warnings_of(fleet, devices)


def test_a_restart_of_its_neighbour_does_not_hide_that_a_site_was_cut_off():
    faults = (
        Fault("partition", 1, 6, lasts_s=4.43, delay_s=0.309),
        Fault("kill", 0, 6, lasts_s=0.2, delay_s=0.178),
    )
    settings = {"devices": 4, "rounds": 10, "aggregation": {"correction": "none"}}
    with simulate(Plan("standalone", faults, settings, step_s=0.4, seed=392)) as fleet:
        assert "([0, 2, 3], [1])" in str(fleet.summary.reach.warnings)
