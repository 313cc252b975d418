"""What a run with adaptive local steps reports about its budgets."""

from types import SimpleNamespace

import pytest

from tests.simulation.plan import Fault
from tests.support.run_settings import GOES_ON

JOULES = 0.25
ADAPTIVE = (
    "training.local_steps=adaptive",
    "aggregation.kind=tree",
    "aggregation.epoch_rounds=2",
    f"budget.joules={JOULES}",
    "model.hidden=[]",
    "codec.packet_bytes=1024",
    "radio.tx_power_dbm=20",
    "device.idle_power_w=0",
    "device.cycles_per_sample=5e5",
)
CONSTANTS = "theory={smoothness=10,gradient_variance=1,heterogeneity=7,initial_gap=2.4}"


@pytest.mark.parametrize("settings", [(), (CONSTANTS,)], ids=["spent", "unspent"])
def test_a_run_says_if_most_of_its_budget_is_unspent(simulated, settings):
    summary = SimpleNamespace(**simulated(*ADAPTIVE, *settings).summary)
    share = summary.joules / (JOULES * summary.devices)
    found = [one for one in summary.warnings if "of their budgets" in one]
    assert (share < 0.75) == bool(found) == bool(settings)
    assert all(f"only {100 * share:.0f} %" in one and '"fitted"' in one for one in found)


@pytest.mark.parametrize("killed_in", [None, 2, 7])
def test_chosen_rounds_end_the_run_for_all(simulated, killed_in):
    faults = () if killed_in is None else (Fault("kill", 1, round=killed_in),)
    run = simulated(*ADAPTIVE, "training.step_rule=fitted", "rounds=500", GOES_ON, faults=faults)
    summary = SimpleNamespace(**run.summary)
    assert (summary.valid, summary.how) == (True, "finished")
    assert summary.devices_left == summary.devices_lost == []
    assert 10 < summary.rounds < 500
    assert 0.8 * JOULES < min(summary.joules_per_device) <= max(summary.joules_per_device) <= JOULES


@pytest.mark.parametrize(
    ("averaging", "weak_j", "warns"),
    [("normalised", JOULES / 12, True), ("normalised", JOULES, False), ("plain", JOULES / 12, False)],
)
def test_a_run_names_the_budget_that_limits_all(simulated, averaging, weak_j, warns):
    budgets = f"budget.joules={[JOULES, JOULES, weak_j, JOULES]}"
    rule = ("training.step_rule=fitted", f"training.averaging={averaging}")
    summary = simulated(*ADAPTIVE, *rule, "rounds=500", "devices=4", budgets).summary
    assert summary["valid"]
    assert any("the budget of device 2 limits" in one for one in summary["warnings"]) == warns
