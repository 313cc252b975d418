"""The plan of a run with a server."""

import pytest

from hearsay import plan
from hearsay.planning.overview import plan_tables
from hearsay.planning.plan import make_plan
from node.commands.describe import describe
from tests.support import ROOT
from tests.support.server_runs import quadratic

pytestmark = [pytest.mark.processes, pytest.mark.long]


def test_plan_shows_the_star_and_nothing_that_holds_only_for_gossip():
    found = plan(ROOT / "experiments/quickstart.toml", {"aggregation.participation": 0.5})
    assert (found.graph_kind, found.theory, found.spectral_gap) == ("star", None, None)
    assert [one.name for one in found.aggregation.alternatives] == ["server, 4 of 8 devices"]
    assert sum(one.rounds for one in found.run.devices) == 4 * found.rounds
    assert plan_tables(found)


@pytest.mark.parametrize(
    ("participation", "radio", "is_rough"),
    [
        (0.25, {"arq": "selective_repeat"}, True),
        (0.25, {"rate": "adaptive"}, True),
        (0.25, {}, False),
        (1.0, {"arq": "selective_repeat"}, False),
    ],
)
def test_plan_of_a_buffer_is_rough_if_the_channel_decides_the_order(participation, radio, is_rough):
    aggregation = {"staleness_rounds": 3, "participation": participation}
    experiment = quadratic(aggregation=aggregation, radio={"kind": "digital"} | radio)
    warnings = make_plan(experiment, describer=describe).warnings
    assert any("are rough" in warning for warning in warnings) == is_rough
