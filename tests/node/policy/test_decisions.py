"""The state that a policy reads, the checks of its decisions, and rounding to its bits."""

import re

import numpy as np
import pytest

from hearsay import BadInput, Decision
from node.radio.policy import DevicePolicy, GossipPolicy
from protocol.link.access.medium_access import plan_access
from protocol.policy.state import Private
from protocol.topology.topology import Topology
from protocol.wire.codecs.codec import Layout
from protocol.wire.codecs.rounded import on_air, round_to_bits
from protocol.wire.codecs.split import SplitLayout
from protocol.wire.messages.from_coordinator import Start
from tests.support.policies import POLICIES
from tests.support.rehearsal import experiment_of

RING = ((0, 1), (1, 2), (2, 3), (3, 0))
LAYOUT = Layout("float32", 100, 64, checked=True)
OWN = Private(1.0, 2.0, 3.0)
SHARED = {"radio": {"access": "parallel", "shared_bandwidth": True}}


def on_device(policy=None, device=2, power="max", **sections):
    """Return the policy of a device of a ring; by default `restless`."""
    experiment = experiment_of(policy={"kind": f"{POLICIES}:restless", "power": power}, **sections)
    start = Start.model_construct(mean_snrs_db=[(a, b, 10.0 + a, 20.0 + a) for a, b in RING])
    access = plan_access(experiment, LAYOUT, num_colours=4, max_degree=2)
    with pytest.MonkeyPatch.context() as patch:
        if policy:
            patch.setattr("protocol.policy.decider.load_policy", lambda _: policy)
        own = DevicePolicy(experiment, start, access, LAYOUT, device)
    return GossipPolicy(experiment, own, Topology(experiment, RING), device)


@pytest.mark.parametrize(
    ("fields", "sections", "line"),
    [
        ({"tx_power_dbm": [0, 11, 0, 0]}, {}, "device 1: tx_power_dbm = 11; .*radio.tx_power_dbm"),
        ({"tx_power_dbm": [0, 0, 0, np.nan]}, {}, "device 3: tx_power_dbm = nan"),
        ({"tx_power_dbm": -np.inf}, {}, "device 0: tx_power_dbm = -inf"),
        ({"tx_power_dbm": "low"}, {}, "tx_power_dbm = 'low'; expected a number"),
        ({"tx_power_dbm": [1, 2]}, {}, r"tx_power_dbm has the shape \(2,\)"),
        ({"band_share": 0.5}, {}, "device 0: band_share = 0.5; .*policy.min_band_share"),
        ({"band_share": 0.4}, SHARED, "device 0: band_share sums to 1.2"),
        ({"bits": 4.5}, {}, "device 0: bits = 4.5; expected a whole number"),
        ({"bits": 0}, {}, "device 0: bits = 0"),
        ({"bits": 4}, {"codec": {"kind": "int8"}}, "device 0: bits = 4; expected 8, since .* codec.kind"),
        ({"bits": 4}, {"radio": {"kind": "analog"}}, "device 0: bits = 4; expected 32, since .* radio.kind"),
        ({"local_steps": [0, 1, 2, 3]}, {}, "device 3: local_steps = 3"),
        ({"sends": [0, 1, 2, 3]}, {}, r"sends = \[0, 1, 2, 3\]; expected True or False"),
        ({"trains": [[True], []]}, {}, "trains = "),
    ],
)
def test_a_bad_decision_gives_one_line(fields, sections, line):
    policy = on_device(lambda state: Decision(**fields if state.round == 5 else {}), **sections)
    with pytest.raises(BadInput) as error:
        policy.decide(5, OWN)
    assert re.match(rf"policy.kind = \S+: round 5: {line}", str(error.value))
    assert "\n" not in str(error.value)


@pytest.mark.parametrize(
    ("policy", "sections", "line"),
    [
        (lambda _: 1 / 0, {}, "device 2: ZeroDivisionError"),
        (lambda _: {"sends": True}, {}, "returns dict"),
        (lambda state: state.snr_db.sort(), {}, "device 2: ValueError: .*read-only"),
        (lambda _: Decision(tx_power_dbm=np.random.default_rng().random()), {}, "two calls"),
        (lambda state: Decision(sends=state.loss < 0), {"radio": {"access": "csma"}}, "device 2: sends"),
        (lambda state: Decision(band_share=state.loss / 6), SHARED, "device 2: band_share = 0.33"),
    ],
)
def test_a_bad_policy_gives_one_line(policy, sections, line):
    with pytest.raises(BadInput, match=f"round 0: {line}"):
        on_device(policy, **sections).decide(0, OWN)


def test_values_that_a_device_cannot_know_or_does_not_use_are_ignored():
    private = on_device(lambda state: Decision(tx_power_dbm=state.update_norm)).decide(0, OWN)
    assert (private.choice.tx_power_dbm, private.decided) == (3.0, None)
    powers_dbm = np.array([1, np.nan, 2, 99])
    common = on_device(lambda _: Decision(sends=powers_dbm < 10, tx_power_dbm=powers_dbm)).decide(0, OWN)
    assert common.choice.tx_power_dbm == 2
    assert not len(common.decided.links.senders)


@pytest.mark.parametrize("power", ["max", "channel_inversion"])
def test_the_ideal_radio_ignores_power_and_band(power):
    def inverting(state):
        return Decision(tx_power_dbm=20 - state.snr_db, band_share=0.5, bits=4)

    choice = on_device(inverting, power=power, radio={"kind": "ideal"}).decide(0, OWN).choice
    assert (choice.tx_power_dbm, choice.band_share, choice.bits) == (10, 1, 4)


def test_a_decision_stays_private_once_the_memory_may_be():
    policy = on_device(lambda state: Decision(trains=state.round != 1 or state.loss > 0))
    assert [policy.decide(k, OWN).decided is None for k in range(3)] == [False, True, True]


def test_a_device_that_was_away_agrees_with_the_others():
    stayed = on_device()
    assert [stayed.decide(k, OWN).choice for k in range(8)][-1] == on_device().decide(7, OWN).choice


def test_the_state_has_each_direction_of_a_link():
    seen = []
    on_device(lambda state: seen.append(state) or Decision()).decide(0, OWN)
    state = seen[-1]
    assert (state.link_mean_snr_db[1, 2], state.link_mean_snr_db[2, 1]) == (11, 21)
    assert np.array_equal(np.isnan(state.link_snr_db), ~state.links)
    assert state.links.sum() == 8
    assert np.array_equal(state.snr_db, np.nanmin(state.link_snr_db, axis=1))
    assert np.allclose(state.snr_db, state.mean_snr_db + 10 * np.log10(state.fading_gain))


@pytest.mark.parametrize("bits", [1, 3, 12])
def test_rounding_is_unbiased_and_has_the_variance_of_its_step(bits):
    rng, repeats = np.random.default_rng(0), 2000
    x = rng.standard_normal(15).astype(np.float32)
    layout = Layout("float32", 15 * repeats, 64, checked=True)
    rounded = round_to_bits(np.tile(x, repeats), layout, bits, rng).reshape(repeats, 15)
    step = 2 * np.abs(x).max() / (2**bits - 1)
    above = (x + np.abs(x).max()) / step % 1
    assert len(np.unique(rounded)) <= 2**bits
    assert np.allclose(rounded.mean(axis=0), x, atol=4 * step / 2 / repeats**0.5)
    assert rounded.var(axis=0).sum() == pytest.approx(step**2 * np.sum(above * (1 - above)), rel=0.05)


def test_scalars_and_statistics_stay_exact_and_infinite_numbers_stay_visible():
    coded = Layout("float32", 45, 64, checked=True, scalars_per_packet=1)
    layout = SplitLayout.of(coded, Layout("float32", 3, 64, checked=True))
    x = np.random.default_rng(0).standard_normal(48).astype(np.float32)
    x[15:29], x[30] = 0, np.inf
    rounded, exact = (
        round_to_bits(x, layout, 2, np.random.default_rng(1)),
        [14, *range(15, 30), 44, 45, 46, 47],
    )
    assert np.array_equal(rounded[exact], x[exact])
    assert not np.isfinite(rounded[30:44]).any()
    assert on_air(layout, 2).packet_bits.tolist() == [32 + 3 * 32] * 3 + [3 * 32 + 32]
    assert (on_air(layout, 31).packet_bits <= layout.packet_bits).all()


def test_a_decision_that_is_changed_in_place_is_checked_again():
    powers_dbm = np.zeros(4)
    policy = on_device(lambda _: Decision(tx_power_dbm=powers_dbm))
    assert policy.decide(0, OWN) is policy.decide(1, OWN)
    powers_dbm[2] = 5
    assert policy.decide(2, OWN).choice.tx_power_dbm == 5


@pytest.mark.parametrize(
    "sends",
    [
        lambda state: state.energy_left_j >= state.energy_left_j.mean(),
        lambda state: np.isin(range(4), np.argsort(-state.update_norm)[:2]),
        lambda state: state.loss >= np.nanmax(state.loss),
    ],
)
def test_gossip_refuses_to_compare_private_values(sends):
    with pytest.raises(
        BadInput, match=r"round 0: device 2: sends = \w+ depends on the private values of other"
    ):
        on_device(lambda state: Decision(sends=sends(state))).decide(0, OWN)
