"""Plans over real radios, against the ledgers of runs."""

import json

import pytest
from rich.console import Console

from hearsay.planning import profiles
from hearsay.planning.overview import plan_tables
from hearsay.planning.plan import make_plan
from node.commands.describe import describe
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.profiles.catalogue import FAMILIES
from protocol.experiment.files.toml_file import load
from tests.support.rehearsal import rehearse

TEXT = """
devices = 4
rounds = 8
data = { kind = "synthetic", num_samples = 200, num_features = 60, num_classes = 3 }
model = { kind = "mlp", hidden = [40] }
training = { local_steps = 1, evaluate_every = 0 }
device = { cycles_per_sample = 1e4 }  # so that the radio decides
graph = { kind = "complete", area_m = 20 }
"""
LOSSY_DB = {"ieee802154": -0.5, "ble": 11.0, "wifi": 3.8, "lora": -7.3, "lora_sf12": -21.8}
"""SNRs at which about a fifth of the packets are lost."""
WAYS = {
    "gossip": [],
    "two bits": ["method=two_bits"],
    "tree": ["aggregation.kind=tree"],
    "ring": ["aggregation.kind=ring"],
    "server": ["aggregation.kind=server"],
    "arq": ["radio.arq=selective_repeat"],
    "tree with arq": ["aggregation.kind=tree", "aggregation.chunks=2", "radio.arq=selective_repeat"],
}


@pytest.fixture
def file(tmp_path, monkeypatch):
    monkeypatch.setattr(profiles, "describe", describe)  # in this process
    (tmp_path / "e.toml").write_text(TEXT)
    return tmp_path / "e.toml"


def spent(experiment):
    run, devices = rehearse(experiment), range(experiment.devices)
    return max(map(run.air_s, devices)), [run.joules(device) for device in devices]


@pytest.mark.parametrize(
    ("name", "way"),
    [
        pytest.param(name, way, marks=() if name == "lora_sf12" else pytest.mark.long)
        for name in LOSSY_DB
        for way in WAYS
    ],
)
def test_plan_is_within_a_tenth_of_the_ledger(file, name, way):
    lossy = ["radio.fading=none", f"radio.snr_db={LOSSY_DB[name]}"] if "arq" in way else []
    experiment = load(file, [f"radio.profile={name}", *WAYS[way], *lossy])
    planned, (air_s, joules) = make_plan(experiment, describer=describe), spent(experiment)
    assert not lossy or 0.05 < planned.packet_loss_mean < 0.4
    assert (planned.run.air_s, planned.run.joules) == pytest.approx((air_s, sum(joules)), rel=0.1)


@pytest.mark.parametrize("kind", ["gossip", "tree"])
def test_budget_holds(file, kind):
    settings = ["radio.profile=ieee802154", f"aggregation.kind={kind}"]
    budget_j = max(spent(load(file, settings))[1]) / 2
    _, joules = spent(load(file, [*settings, f"budget.joules={budget_j}"]))
    assert budget_j / 2 < max(joules) <= budget_j


def test_comparison_has_the_rounds_of_each_profile(file):
    overrides = ["budget.seconds=100"]
    plan = profiles.plan_with_profiles(
        load(file, overrides), file, overrides, ["ble", "lora_sf12"], battery_wh=2
    )
    ble, lora = plan.profiles.costs
    air_s, joules = spent(load(file, [*overrides, "radio.profile=ble"]))
    assert (ble.round_air_s, ble.round_j) == pytest.approx((air_s / 8, sum(joules) / 8), rel=0.1)
    assert ble.rounds_per_battery == pytest.approx(7200 / (max(joules) / 8), rel=0.1)
    assert lora.round_j is None
    assert lora.refused.startswith("budget.seconds")
    assert json.loads(plan.model_dump_json())["profiles"]["battery_wh"] == 2
    console = Console(width=80, record=True)
    console.print(*plan_tables(plan))
    assert f"{ble.rounds_per_battery:,.0f}" in console.export_text()


def test_which_profiles_are_compared():
    assert profiles.profiles_named(None, Experiment()) == list(FAMILIES)
    for other in ({"radio": {"kind": "ideal"}}, {"devices": 33}, {"aggregation": {"kind": "none"}}):
        assert profiles.profiles_named(None, Experiment.model_validate(other)) == []
    assert len(profiles.profiles_named("all", Experiment())) == 1 + 2 + 8 + 6
    with pytest.raises(BadInput, match="did you mean 'lora'"):
        profiles.profiles_named("ble,lorra", Experiment())


@pytest.mark.parametrize("text", ["0", "nan", "inf", "3 V"])
def test_battery_is_a_positive_number(text):
    with pytest.raises(BadInput, match="--battery-wh"):
        profiles.parse_battery_wh(text)


def compared(file, name, *overrides):
    plan = profiles.plan_with_profiles(load(file, overrides), file, overrides, [name], battery_wh=1)
    return plan.profiles.costs[0]


@pytest.mark.parametrize(
    ("overrides", "least", "most"),
    [
        # Each of three others sends in a slot with probability 2 / (1 + window), less once it has finished.
        (["radio.access=csma", "radio.sensing=graph"], 0.8 * (1 - (15 / 17) ** 3), 1 - (15 / 17) ** 3 + 0.02),
        (["radio.access=csma", "radio.sensing=graph", "graph.kind=ring"], 0.85, 1),  # hidden devices
    ],
)
def test_loss_of_a_profile_includes_collisions(file, overrides, least, most):
    assert least < compared(file, "ble", *overrides).packet_loss_mean <= most


@pytest.mark.parametrize("way", ["gossip", "server"])
def test_round_under_a_duty_cycle_is_that_of_the_long_run(file, way):
    settings = [*WAYS[way], "device.idle_power_w=0.001"]
    one, many = (compared(file, "lora", *settings, f"rounds={rounds}") for rounds in (1, 60))
    assert (one.round_air_s, one.round_j) == pytest.approx((many.round_air_s, many.round_j), rel=0.01)
    short, longer = (spent(load(file, [*settings, "radio.profile=lora", f"rounds={n}"]))[0] for n in (2, 3))
    assert one.round_air_s == pytest.approx(longer - short, rel=0.02)


@pytest.mark.parametrize("budget_s", [6, 10])
def test_compression_counts_for_the_rounds_that_fit_a_budget(file, budget_s):
    slow = ["method=two_bits", "radio.profile=ble", "device.cpu_hz=1e6", f"budget.seconds={budget_s}"]
    experiment = load(file, slow)
    planned_s = make_plan(experiment, describer=describe).run.air_s
    assert planned_s <= budget_s
    assert planned_s == pytest.approx(spent(experiment)[0], rel=0.05)
