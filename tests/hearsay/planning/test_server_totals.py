"""The totals and links that the plan of a run with a server shows."""

import re

import pytest

from hearsay.planning.plan import make_plan
from hearsay.planning.profile_costs import ProfileCosts
from node.commands.describe import describe
from tests.support.server_runs import CLEAR, quadratic


def test_time_per_round_counts_only_the_rounds_that_a_budget_allows():
    radio = CLEAR | {"grid": "fitted"}
    whole = make_plan(quadratic(rounds=40, radio=radio), describer=describe).run
    experiment = quadratic(rounds=40, radio=radio, budget={"joules": whole.devices[0].joules / 4})
    plan = make_plan(experiment, describer=describe)
    assert plan.run.air_s < whole.air_s / 2
    [shown] = re.findall(r"time per round \(s\)[^0-9]+(\S+)", str(plan))
    profile = ProfileCosts.of("", plan.run, experiment, sustained_s=0.0, loss=None, battery_wh=1.0)
    assert [float(shown), profile.round_air_s] == pytest.approx([whole.air_s / 40] * 2, rel=1e-3)


@pytest.mark.parametrize("kind", ["analog", "digital"])
def test_packet_loss_is_labelled_if_only_uplinks_have_any(kind):
    shown = str(make_plan(quadratic(radio={"kind": kind}), describer=describe))
    assert ("mean over uplinks only" in shown) == (kind == "analog")


def test_a_client_has_its_share_of_the_cluster_as_its_weight():
    plan = make_plan(quadratic(devices=5, aggregation={"clusters": 2}), describer=describe)
    weights = [link.weight for link in plan.links if max(link.devices) >= 2]
    assert sorted(weights) == pytest.approx([1 / 3, 1 / 3, 1 / 2])
