"""Links whose quality follows the senders of a round: built-in interference, and custom digital channels."""

import numpy as np
import pytest
from scipy.special import erfc
from scipy.stats import binomtest

from coordinator.network.network import lay_out
from coordinator.schedule.pricing.grid import SlotGrid
from coordinator.schedule.radio_warnings import radio_warnings
from hearsay.testing import check_channel
from node.radio.radio import DeviceRadio
from protocol.errors import BadInput
from protocol.experiment.base.method_specs import DeclaredMethod
from protocol.experiment.sized import with_method
from protocol.link.channel import frame_layout
from tests.support.channels import CHANNELS
from tests.support.policies import POLICIES
from tests.support.reach import warnings_of
from tests.support.rehearsal import NUM_VALUES, rehearse, with_settings

FRAME_BITS = 32 * (NUM_VALUES + 4)
NOISE_W = 10 ** ((-174 + 7 - 30) / 10) * 1e6
SERVER = ["aggregation.kind=server"]
POLICY = [f"policy.kind={CHANNELS}:vary"]
PRIVATE = [f"policy.kind={POLICIES}:fixed", "policy.private=true"]
CAPACITY = ["radio.profile=paper", "radio.spectral_efficiency=0.001", "radio.fading=none"]
CROWD = ["devices=9", "seed=2", "rounds=4", "graph.area_m=30", "radio.interference=add"]
ARRANGEMENTS = {
    "gossip": [],
    "pairs": ["graph.kind=random_pairs"],
    "gossip policy": POLICY,
    "sampling": [*SERVER, "aggregation.participation=0.5"],
    "server policy": [*SERVER, *POLICY],
}
arrangements = pytest.mark.parametrize("arrangement", ARRANGEMENTS.values(), ids=ARRANGEMENTS)


def channel(name):
    return f"radio.channel={CHANNELS}:{name}"


def received_w(run, round_):
    """Return the power of each sender at each device, from positions and reports alone."""
    devices = sorted(run.starts)
    positions_m = np.array([run.starts[device].position_m for device in devices])
    distances_m = np.linalg.norm(positions_m[:, None] - positions_m, axis=2).clip(1)
    reports = [run.reports[device][round_] for device in devices]
    sends = [any(link.packets_sent for link in report.links.values()) for report in reports]
    powers_dbm = np.array([report.choice.tx_power_dbm if report.choice else 10 for report in reports])
    return (sends * 10 ** (powers_dbm / 10 - 3))[:, None] * 1e-4 / distances_m**3


@pytest.mark.parametrize(
    "silence", [POLICY, [*POLICY, "policy.min_band_share=0.2"], ["graph.sleep_share=0.3"]], ids=str
)
def test_interference_is_that_of_the_real_senders(silence):
    run = rehearse(with_settings(*CAPACITY, *CROWD, "radio.access=tdma", "radio.cast=unicast", *silence))
    slots = np.array(run.starts[0].slots)
    assert run.total("packets_sent") > 100
    for k in range(4):
        powers_w = received_w(run, k)
        bands = np.array([getattr(run.reports[device][k].choice, "band_share", 1) for device in range(9)])
        for sender in range(9):
            others = (slots == slots[sender]) & (np.arange(9) != sender)
            interference_w = (others * np.minimum(bands[sender] / bands, 1)) @ powers_w
            sinrs = powers_w[sender] / (bands[sender] * NOISE_W + interference_w)
            for receiver, link in run.reports[sender][k].links.items():
                rate = 1e6 * bands[sender] * max(np.log2(1 + sinrs[receiver]), 0.001)
                assert link.tx_air_s == pytest.approx(FRAME_BITS / rate)


def test_a_power_loses_the_same_packets_by_policy_and_by_setting():
    common = [*CROWD, "radio.modulation=shannon", "radio.spectral_efficiency=0.1"]
    by_setting = rehearse(with_settings(*common, "radio.tx_power_dbm=-5"))
    by_policy = rehearse(with_settings(*common, PRIVATE[0], "policy.tx_power_dbm=-5"))
    assert 0 < by_setting.total("packets_lost") == by_policy.total("packets_lost")


def test_random_access_senses_the_power_of_a_policy():
    common = ["devices=6", "graph.area_m=40", "radio.access=csma", "radio.sensing=power", "rounds=3"]
    by_setting, by_policy = (
        rehearse(with_settings(*common, PRIVATE[0], f"{section}.tx_power_dbm=-15"))
        for section in ("radio", "policy")
    )
    assert by_policy.total("packets_lost") == by_setting.total("packets_lost")
    assert by_policy.air_s(0) == pytest.approx(by_setting.air_s(0))
    assert "assume full power" in warnings_of(with_settings(*common, *PRIVATE, "policy.tx_power_dbm=-15"))


def test_only_private_decisions_warn_of_the_worst_case():
    assert "which reads private values, a receiver" in warnings_of(with_settings(*CROWD, *PRIVATE))
    assert "at full power" not in warnings_of(with_settings(*CROWD, *POLICY))
    assert "at full power" not in warnings_of(with_settings(*CROWD, *PRIVATE, "radio.interference=avoid"))


@pytest.mark.parametrize(
    ("settings", "declared", "cause"),
    [
        ([], None, ""),
        ([], DeclaredMethod(optional=True), "aggregation.method"),
        (["budget.joules=5"], None, "budget is spent"),
        (["radio.kind=analog", "policy.kind=random"], None, "analog"),
        (["radio.interference=avoid", "budget.joules=5"], None, ""),
        (["radio.interference=none", "budget.joules=5", channel("same")], None, "count as senders"),
    ],
)
def test_other_unknown_senders_are_named(settings, declared, cause):
    experiment = with_method(with_settings(*CROWD, *settings), declared)
    grid = SlotGrid(experiment, frame_layout(experiment, NUM_VALUES), lay_out(experiment))
    assert [cause in line for line in radio_warnings(grid)] == [True] * bool(cause)


@arrangements
@pytest.mark.parametrize(
    "radio",
    [
        ["radio.snr_db=14", "radio.arq=selective_repeat"],
        [
            "graph.area_m=200",
            "radio.shadowing_std_db=4",
            "mobility.kind=random_waypoint",
            "radio.rate=adaptive",
        ],
    ],
    ids=["given", "moving"],
)
def test_the_snr_of_the_state_gives_the_built_in_channel(arrangement, radio):
    settings = [*arrangement, *radio, *["policy.min_band_share=0.5"] * (POLICY[0] in arrangement)]
    built_in = rehearse(with_settings(*settings))
    custom = rehearse(with_settings(*settings, channel("same")))
    assert 0 < custom.total("bit_errors") == built_in.total("bit_errors")
    assert custom.joules(1) == built_in.joules(1)
    np.testing.assert_equal(custom.parameters, built_in.parameters)


@pytest.mark.parametrize("choice", [POLICY, ["aggregation.participation=0.5"]], ids=["policy", "sampling"])
def test_clients_send_at_the_rate_of_the_returned_sinr(choice):
    run = rehearse(with_settings(*CAPACITY, *SERVER, *choice, channel("collide")))
    assert run.total("packets_lost", neighbour=0) == 0  # a vector leaves the downlink alone
    for k in range(6):
        powers_w = received_w(run, k)[1:, 0]
        rates = 1e6 * np.log2(1 + powers_w / (NOISE_W + powers_w.sum() - powers_w)).clip(0.001)
        found_s = [sum(link.tx_air_s for link in run.reports[d][k].links.values()) for d in (1, 2, 3)]
        assert found_s == pytest.approx((powers_w > 0) * FRAME_BITS / rates)


@pytest.mark.parametrize(
    ("field", "value", "more", "ber"),
    [
        ("sinr_db", 6, [], erfc(np.sqrt(10**0.6 / 2)) / 2),
        ("ber", 0.01, [], 0.01),
        ("ber", 0.01, CAPACITY, 0.01),
    ],
)
def test_bits_flip_at_the_returned_rate(field, value, more, ber):
    run = rehearse(with_settings(channel("given"), f"radio.field={field}", f"radio.value={value}", *more))
    assert binomtest(run.total("bit_errors"), run.total("attempts") * FRAME_BITS, ber).pvalue > 1e-3


@pytest.mark.parametrize(("unit", "size"), [("packet", 1), ("message", 4)])
def test_a_returned_loss_also_hits_the_shannon_rate(unit, size):
    settings = channel("given"), "radio.field=packet_loss", "radio.value=0.3", f"radio.loss_unit={unit}"
    run = rehearse(with_settings(*CAPACITY, *settings, "rounds=12"))
    lost = {link.packets_corrupted for one in run.reports[0] for link in one.links.values()}
    assert (lost == {0, 4}) == (unit == "message")
    trials = run.total("packets_sent") // size
    assert binomtest(run.total("packets_corrupted") // size, trials, 0.3).pvalue > 1e-3


@arrangements
def test_a_channel_with_memory_resumes_exactly(arrangement):
    experiment = with_settings(*arrangement, channel("drifting"))
    run = rehearse(experiment, checkpoint_every=2)
    np.testing.assert_equal(rehearse(experiment, seed=1, resumes=(run, 2)).parameters, run.parameters)


@pytest.mark.parametrize("policy", [[], POLICY])
def test_a_device_that_was_away_has_the_memory_of_the_others(policy):
    experiment = with_settings(*policy, channel("drifting"))
    start = rehearse(experiment).starts[1]
    memories = []
    for rounds in (range(5), [4]):
        radio = DeviceRadio(experiment, start, frame_layout(experiment, NUM_VALUES), 1)
        for round_ in rounds:
            (radio.enter_round if policy else radio.channel.begin_planned)(round_)
        memories.append(radio.state_dict()["channel"])
    np.testing.assert_equal(*memories)


@pytest.mark.parametrize(
    "settings",
    [
        ["aggregation.kind=tree"],
        ["aggregation.staleness_rounds=1"],
        ["aggregation.staleness_rounds=1", *SERVER],
        ["aggregation.clusters=2", *SERVER],
        ["radio.access=csma"],
        ["radio.interference=add"],
        ["radio.coherence_packets=2"],
        ["radio.kind=analog"],
    ],
    ids=str,
)
def test_refusals_name_the_setting(settings):
    with pytest.raises(BadInput, match=f"radio.channel.*{settings[0].replace('=', ' = ')}"):
        with_settings(channel("same"), *settings)


def test_private_decisions_in_gossip_are_refused():
    with pytest.raises(BadInput, match="reads private values in round 0"):
        rehearse(with_settings(channel("same"), *PRIVATE))


@pytest.mark.parametrize(
    ("options", "error"),
    [
        ({"field": "ber", "value": 0.7}, "ber from device 0 to 1 is 0.7"),
        ({"field": "sinr_db", "value": np.nan}, "is nan; expected a number in dB"),
        ({"field": "packet_loss", "value": [0.1, 0.2]}, "one for each of the 4 devices"),
        ({"field": "packet_loss", "value": "high"}, "expected real numbers"),
        ({"field": "loss", "value": 0.1}, "round 0: .*TypeError"),
    ],
)
def test_a_bad_result_is_named(options, error):
    with pytest.raises(BadInput, match=error):
        check_channel(f"{CHANNELS}:given", options)


def test_the_contract_test_finds_hidden_state():
    check_channel(f"{CHANNELS}:drifting")
    check_channel(f"{CHANNELS}:collide", server=True)
    with pytest.raises(BadInput, match="returns ndarray"):
        check_channel(f"{CHANNELS}:bare")
    with pytest.raises(AssertionError, match="keep no state outside"):
        check_channel(f"{CHANNELS}:counting")


@pytest.mark.parametrize(("name", "warns"), [("unseeded", True), ("counting", True), ("drifting", False)])
def test_a_run_warns_of_a_channel_that_does_not_repeat(name, warns):
    assert ("a second call gives another result" in warnings_of(with_settings(channel(name)))) == warns
