"""Scripts that rest, in whole runs with faults."""

import pytest

from tests.simulation.plan import Fault, Plan
from tests.simulation.runner import simulate


def server(**aggregation):
    return {"aggregation": {"kind": "server", "participation": 0.5} | aggregation, "graph": {"kind": "star"}}


SETTINGS = {
    "sampling": server(),
    "fedbuff": server(staleness_rounds=3),
    "policy": server(server_trains=False) | {"policy": {"kind": "round_robin"}},
    "sleep": {"graph": {"sleep_share": 0.3}},
}


@pytest.mark.parametrize(
    "fault", [Fault("kill", 2, 2, lasts_s=0.5), Fault("pause", 2, 2, lasts_s=3)], ids=["kill", "pause"]
)
@pytest.mark.parametrize("name", SETTINGS)
def test_a_script_that_returns_trains_and_rests_again(name, fault):
    with simulate(Plan("scripts", (fault,), SETTINGS[name] | {"rounds": 16})) as fleet:
        assert fleet.summary.valid
        reports = [one for one in fleet.events if one.kind == "report" and one.device == 2]
        assert {one.loss is None for one in reports if one.round > 8} == {False, True}
