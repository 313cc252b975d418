"""Channel functions, batteries, policies, and optional or short messages, in one run."""

import numpy as np
import pytest

import hearsay
from coordinator.network.network import lay_out
from coordinator.results.history.energy_totals import joules_of
from coordinator.schedule.pricing.grid import SlotGrid
from coordinator.schedule.radio_warnings import radio_warnings
from protocol.errors import BadInput
from protocol.experiment.base.method_specs import DeclaredMethod
from protocol.experiment.sized import with_method
from protocol.link.channel import frame_layout
from tests.support.channels import CHANNELS
from tests.support.policies import POLICIES
from tests.support.reach import warnings_of
from tests.support.rehearsal import NUM_VALUES, rehearse, seen, with_settings

FRAME_BITS = 32 * (NUM_VALUES + 4)
PAPER = ["radio.profile=paper", "device.cycles_per_sample=0"]
FLAT = [*PAPER, "radio.snr_db=10", "radio.fading=none"]
FRAME_J = 0.01 * FRAME_BITS / (1e6 * np.log2(11))
SERVER = ["aggregation.kind=server", "aggregation.server_trains=false", "aggregation.downlink=ideal"]
SHORT = [f"aggregation.method={__name__}:Short"]
SAME = f"radio.channel={CHANNELS}:same"
VARY = [f"policy.kind={CHANNELS}:vary"]
FAST_FADES = ["radio.fading=rayleigh", "radio.coherence_packets=1", "radio.spectral_efficiency=0.9"]
SEEDS = [*range(12), *(pytest.param(seed, marks=pytest.mark.release) for seed in range(12, 100))]


class Short(hearsay.Method):
    """Sends up to `most` values, and with `optional` nothing in every third round."""

    def __init__(self, declared=NUM_VALUES, most=20, optional=False, variable=True):
        self.spec = hearsay.MessageSpec(declared, optional=optional, variable=variable)
        self.most = most

    def message_spec(self, num_values):
        return self.spec

    def message(self, x, step):
        turn = step.round + step.device
        if self.spec.optional and turn % 3 == 0:
            return None
        return x[: self.most - turn % 2] if self.spec.variable else x

    def update_(self, x, answers, step):
        for heard in answers.neighbours():
            x[:5] += 0.1 * (heard.values[:5] - x[:5]) * heard.received[:5]


def crowded(state):
    """Let the uplinks share a band, and count the rounds."""
    state.memory["calls"] = state.memory.get("calls", 0) + 1
    seen[state.round] = state.memory["calls"], state.sends.tolist()
    return hearsay.LinkQuality(sinr_db=10 * np.log10(2 ** (4 / max(state.sends.sum(), 1)) - 1))


def free_downhill(state):
    return hearsay.LinkQuality(sinr_db=np.where(np.tri(state.num_devices), 10, np.inf))


def draw(seed, *choices):
    rng = np.random.default_rng(seed)
    return [f"seed={seed}", *(setting for one in choices for setting in one[rng.integers(len(one))])]


def arrangements(seed, *more):
    schemes = [
        [],
        ["graph.kind=random_pairs", "devices=5"],
        ["graph.sleep_share=0.3", "radio.cast=unicast", "aggregation.gossip_steps=2"],
        SERVER,
        ["aggregation.kind=server", "aggregation.participation=0.75"],
    ]
    powers = [[], ["device.rx_power_w=0.005", "device.idle_power_w=0.002"]]
    return draw(seed, schemes, powers, *more)


def assert_same_results(first, second):
    np.testing.assert_equal(first.parameters, second.parameters)
    for device, reports in first.reports.items():
        others = second.reports[device]
        assert [one.choice for one in reports] == [one.choice for one in others]
        assert [one.cost.air_s for one in reports] == pytest.approx([one.cost.air_s for one in others])
        assert list(map(joules_of, reports)) == pytest.approx(list(map(joules_of, others)))


@pytest.mark.parametrize("seed", SEEDS)
def test_a_function_that_returns_the_built_in_snr_changes_nothing(seed):
    radios = [FLAT, [*PAPER, "radio.snr_db=5"], [*PAPER, "graph.area_m=300"]]
    batteries = [[], [f"budget.joules={3 * FRAME_J}", f"budget.harvest_joules={2 * FRAME_J}"]]
    optional = [*SHORT, "aggregation.optional=true"]
    methods = [[], SHORT, optional, [*optional, "aggregation.variable=false"]]
    settings = arrangements(seed, radios, batteries, [[], ["policy.kind=random"], VARY], methods)
    if VARY[0] in settings and "aggregation.participation=0.75" in settings:
        settings.remove("aggregation.participation=0.75")
    assert_same_results(rehearse(with_settings(*settings)), rehearse(with_settings(*settings, SAME)))


@pytest.mark.parametrize("seed", SEEDS)
def test_a_short_message_costs_the_same_whatever_was_declared(seed):
    radios = [FLAT, [*FLAT, SAME], [*PAPER, "radio.snr_db=40"], [*PAPER, "radio.packet_loss=1e-12"]]
    settings = arrangements(seed, radios, [[], ["policy.kind=random"]], [[], ["aggregation.optional=true"]])
    runs = [rehearse(with_settings(*settings, *SHORT, f"aggregation.declared={n}")) for n in (20, 900)]
    assert not runs[0].total("packets_lost")
    assert_same_results(*runs)


def test_a_battery_prices_the_channel_without_the_clients_that_rest():
    """Two clients that share the band pay half as much as four would, and the memory advances once."""
    alone_j = 0.01 * FRAME_BITS / 4e6
    charges = f"budget.joules=[inf, 0, 0, {6 * alone_j}, {6 * alone_j}]"
    settings = [*FLAT, *SERVER, "devices=5", "rounds=3", charges, "budget.harvest_joules=0"]
    seen.clear()
    run = rehearse(with_settings(*settings, f"radio.channel={__name__}:crowded"))
    both = [False, False, False, True, True]
    assert seen == {0: (1, both), 1: (2, both), 2: (3, both)}
    assert run.joules(3) == pytest.approx(6 * alone_j)


def test_clients_that_can_pay_only_alone_take_turns():
    alone_j = 0.01 * FRAME_BITS / 4e6
    charges = f"budget.joules=[inf, 0, {1.2 * alone_j}, {1.5 * alone_j}]"
    settings = [*FLAT, *SERVER, "rounds=3", charges, "budget.harvest_joules=0"]
    run = rehearse(with_settings(*settings, f"radio.channel={__name__}:crowded"))
    trains = [[report.choice.trains for report in run.reports[device]] for device in (2, 3)]
    assert trains == [[False, True, False], [True, False, False]]


def test_a_reserve_for_receiving_from_resting_neighbours_is_named():
    charges = f"budget.joules=[{9 * FRAME_J}, 0, 0, 0, 0, inf]"
    settings = ["devices=6", "graph.kind=complete", "device.rx_power_w=0.01", "budget.harvest_joules=0"]
    assert "neighbours that may rest" in warnings_of(with_settings(*FLAT, *settings, charges))


@pytest.mark.parametrize("scheme", [[], SERVER], ids=["gossip", "server"])
def test_a_battery_pays_for_a_weaker_channel(scheme):
    weak = [f"radio.channel={CHANNELS}:given", "radio.field=sinr_db", "radio.value=0"]
    frame_j = 0.01 * FRAME_BITS / 1e6
    battery = [f"budget.joules={2.5 * frame_j}", "budget.harvest_joules=0"]
    run = rehearse(with_settings(*FLAT, *scheme, *weak, *battery))
    assert [report.choice.trains for report in run.reports[1]] == [True] * 2 + [False] * 4
    assert run.joules(1) == pytest.approx(2 * frame_j)


def test_a_changing_graph_waits_only_for_the_frames_of_a_stronger_channel():
    strong = [f"radio.channel={CHANNELS}:given", "radio.field=sinr_db", "radio.value=30"]
    run = rehearse(with_settings(*FLAT, "graph.kind=random_pairs", *strong))
    assert run.air_s(0) == pytest.approx(6 * FRAME_BITS / (1e6 * np.log2(1001)))


def test_an_infinite_sinr_makes_a_link_free():
    run = rehearse(with_settings(*FLAT, "devices=2", f"radio.channel={__name__}:free_downhill"))
    assert [run.joules(0), run.joules(1)] == [0, pytest.approx(6 * FRAME_J)]
    assert not run.total("packets_lost")


def test_gossip_with_batteries_still_refuses_a_private_policy():
    private = [f"policy.kind={POLICIES}:fixed", "policy.private=true"]
    with pytest.raises(BadInput, match="needs the decisions of all devices"):
        rehearse(with_settings(*FLAT, SAME, *private, "budget.joules=1", "budget.harvest_joules=1"))


@pytest.mark.parametrize(
    ("scheme", "optional", "who"),
    [
        ([], False, "rest count"),
        ([], True, "rest or send no message"),
        (SERVER, True, "that send no message"),
    ],
)
def test_devices_that_count_as_senders_are_named(scheme, optional, who):
    experiment = with_settings(*FLAT, *scheme, *SHORT, SAME, "budget.joules=1", "budget.harvest_joules=1")
    experiment = with_method(experiment, DeclaredMethod(optional=optional))
    grid = SlotGrid(experiment, frame_layout(experiment, NUM_VALUES), lay_out(experiment))
    [warning] = radio_warnings(grid)
    assert who in warning


@pytest.mark.parametrize("scheme", [[], SERVER], ids=["gossip", "server"])
@pytest.mark.parametrize(
    ("settings", "cause"),
    [
        (["radio.arq=selective_repeat", "radio.max_attempts=4"], "radio.max_attempts = 4"),
        (FAST_FADES, "radio.coherence_packets"),
        ([*SHORT, f"aggregation.declared={4 * NUM_VALUES}", f"aggregation.most={NUM_VALUES}"], "declared"),
        ([], ""),
        (["radio.fading=rayleigh"], ""),
    ],
)
def test_a_reserve_that_keeps_devices_from_training_is_named(scheme, settings, cause):
    battery = [f"budget.joules=[inf, {4.2 * FRAME_J}, inf, inf]", f"budget.harvest_joules={FRAME_J / 4}"]
    warnings = warnings_of(with_settings(*FLAT, *scheme, *battery, *settings, "rounds=12"))
    assert ("rested although" in warnings) == bool(cause)
    assert cause in warnings


def test_a_reserve_that_is_really_spent_is_not_named():
    """Every attempt fails, so a device that rests could not have paid."""
    lost = ["radio.packet_loss=0.999", "radio.arq=selective_repeat", "radio.max_attempts=4"]
    round_j = 4 * 0.01 * FRAME_BITS / 2e6
    battery = [f"budget.joules=[inf, {round_j}, inf, inf]", f"budget.harvest_joules={0.45 * round_j}"]
    experiment = with_settings(*PAPER, *lost, *battery)
    assert 1 < sum(report.choice.trains for report in rehearse(experiment).reports[1]) < 6
    assert "rested although" not in warnings_of(experiment)
