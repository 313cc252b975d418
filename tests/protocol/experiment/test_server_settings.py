"""Settings beside a server: what is refused, and what gives way."""

import pytest

from coordinator.network.network import lay_out
from protocol.errors import BadInput
from protocol.experiment.files.toml_file import load
from tests.support import ROOT

QUICKSTART = ROOT / "experiments/quickstart.toml"
WALL_DEADLINE = "runtime.round_deadline_wall_s=5"
SERVER, SCAFFOLD = "aggregation.kind=server", "aggregation.correction=scaffold"


def test_the_graph_of_a_file_gives_way_to_a_star_over_the_same_places():
    gossip, server = (lay_out(load(QUICKSTART, settings)).graph for settings in ([], [SERVER]))
    assert sorted(server.edges) == [(0, device) for device in range(1, 8)]
    assert dict(server.nodes(data="position_m")) == dict(gossip.nodes(data="position_m"))


@pytest.mark.parametrize(
    ("settings", "reason"),
    [
        ([SERVER, "codec.parameters=turns"], "the same parameters"),
        ([SERVER, "aggregation.round_deadline_air_s=1", "radio.access=csma"], "without contention"),
        ([SERVER, "aggregation.correction=quasi_global"], "with aggregation.kind = server"),
        ([SERVER, "graph.kind=ring"], "is a star .reason: mathematics"),
        ([SERVER, "graph.sleep_share=0.2"], "reason: not implemented"),
        (["aggregation.kind=tree", "aggregation.rule=median"], "reason: mathematics"),
        (["aggregation.kind=tree", "aggregation.participation=0.5"], "participation has no effect"),
        ([SERVER, SCAFFOLD, "radio.kind=analog"], "needs digital packets.*not implemented"),
        ([SERVER, "radio.kind=analog", "radio.analog.payload=differences"], "differences: needs gossip"),
        ([SERVER, SCAFFOLD, "aggregation.staleness_rounds=1"], "updates of one round"),
        ([SCAFFOLD], "needs a server"),
        ([SERVER, SCAFFOLD, "training.momentum=0.9"], "without momentum"),
        ([SERVER, "attack=[{kind='alie',devices=[1]}]"], "separate messages"),
        (["aggregation.outer_adam=true"], "needs a server"),
        (["method=diloco", WALL_DEADLINE], "use training.local_wall_s instead"),
        ([SERVER, WALL_DEADLINE, "aggregation.staleness_rounds=1"], "updates of one round"),
        ([SERVER, WALL_DEADLINE, "aggregation.round_deadline_air_s=1"], "without a second deadline"),
        ([SERVER, WALL_DEADLINE, "policy.kind=random"], "whose clients no policy chooses"),
        ([SERVER, WALL_DEADLINE, "validation.fraction=0.1"], "the model of each round on every device"),
        ([SERVER, "runtime.start_devices=4", "aggregation.clusters=2"], "needs a single server"),
    ],
)
def test_refusal_has_the_reason(settings, reason):
    with pytest.raises(BadInput, match=reason):
        load(QUICKSTART, settings)


@pytest.mark.parametrize(("policy", "kind"), [([], "server"), (["policy.kind=random"], "gossip")])
def test_participation_implies_a_server_unless_a_policy_chooses(policy, kind):
    assert load(QUICKSTART, ["aggregation.participation=0.5", *policy]).aggregation.kind == kind


def test_repeats_of_csma_imply_unicast_in_gossip():
    settings = ["radio.access=csma", "radio.contention.max_repeats=2"]
    assert load(QUICKSTART, settings).radio.cast == "unicast"
    assert load(QUICKSTART, [*settings, SERVER]).radio.cast == load(QUICKSTART, [SERVER]).radio.cast
