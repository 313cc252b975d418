"""The built-in policies on real channels, against order statistics of Rayleigh fading."""

import networkx as nx
import numpy as np
import pytest

from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment
from protocol.experiment.participation import chosen
from protocol.link.access.medium_access import plan_access
from protocol.link.channel import frame_layout
from protocol.policy.channels import Channels
from protocol.policy.decider import Decider
from protocol.policy.decision import Decision
from protocol.policy.frames import Frames
from protocol.policy.limits import Limits
from protocol.policy.state import RoundState
from protocol.topology.places import Places

STAR = [(0, client) for client in range(1, 6)]
RING = [(device, (device + 1) % 6) for device in range(6)]
BASELINES = ("random", "round_robin", "best_channel", "proportional_fair")


def decisions(kind, num_rounds, *, edges=STAR, step_db=0.0, absent=(), own=None, **policy):
    """Return state and decision of each round, for 2 of 6 devices; link k has the mean SNR 20 + k step_db."""
    aggregation = {"kind": "server" if edges is STAR else "gossip", "participation": 1 / 3}
    experiment = Experiment.model_validate(
        {"devices": 6, "aggregation": aggregation, "policy": {"kind": kind, **policy}}
    )
    access = plan_access(experiment, frame_layout(experiment, 8), num_colours=1, max_degree=5)
    snrs_db = [(a, b, 20 + k * step_db, 20 + k * step_db) for k, (a, b) in enumerate(edges)]
    channels = Channels(
        experiment, Frames(access, frame_layout(experiment, 8)), snrs_db, Places(experiment, None)
    )
    limits = Limits.of(experiment, access.bandwidth_hz)
    decider = Decider(experiment, limits)
    if own:
        decider._policy = own
    states = [RoundState(experiment, limits, channels, k, absent=absent) for k in range(num_rounds)]
    return states, [decider.decide(state) for state in states]


def assert_mean(values, expected):
    assert np.mean(values) == pytest.approx(expected, abs=3.5 * np.std(values) / np.sqrt(len(values)))


@pytest.mark.parametrize(("kind", "step_db"), [("best_channel", 0.0), ("proportional_fair", 6.0)])
def test_chosen_gains_are_order_statistics_and_shares_are_equal(kind, step_db):
    states, found = decisions(kind, 240, step_db=step_db)
    gains = [np.sort(s.fading_gain[1:][d.sends[1:]])[::-1] for s, d in zip(states, found, strict=True)]
    # The k-th largest of n exponential gains has the mean 1/k + ... + 1/n.
    assert_mean([one[0] for one in gains], sum(1 / i for i in range(1, 6)))
    assert_mean([one[1] for one in gains if len(one) > 1], sum(1 / i for i in range(2, 6)))
    for sends in np.array([d.sends for d in found]).T:
        assert_mean(sends, 1 / 3)


def test_best_channel_takes_the_strongest_whatever_their_mean():
    for state, found in zip(*decisions("best_channel", 9, step_db=3.0), strict=True):
        snr_db, sends = state.snr_db[1:], found.sends[1:]
        assert snr_db[sends].min() > snr_db[~sends].max()


def test_equal_shares_without_regard_to_the_channel():
    assert np.sum([d.sends for d in decisions("round_robin", 3, step_db=6.0)[1]], axis=0).tolist() == [1] * 6
    for sends in np.array([d.sends for d in decisions("random", 150, step_db=6.0)[1]]).T:
        assert_mean(sends, 1 / 3)


@pytest.mark.parametrize("kind", BASELINES)
def test_absent_clients_leave_their_places_to_others(kind):
    for found in decisions(kind, 4, absent=[2, 5])[1]:
        assert found.sends.sum() == 2
        assert not found.trains[[2, 5]].any()


@pytest.mark.parametrize("kind", BASELINES)
def test_gossip_chooses_partners_and_connects_all_over_time(kind):
    pairs = [np.flatnonzero(found.sends).tolist() for found in decisions(kind, 30, edges=RING)[1]]
    assert nx.utils.edges_equal(nx.Graph(pairs).edges, RING)


@pytest.mark.parametrize("edges", [STAR, RING], ids=["server", "gossip"])
def test_inversion_gives_the_target_snr_or_full_power(edges):
    states, found = decisions(
        "round_robin", 12, edges=edges, power="channel_inversion", inversion_snr_db=17.0
    )
    received_db, at_full_db = [], []
    for state, one in zip(states, found, strict=True):
        for device in np.flatnonzero(one.sends[1:]) + 1:
            [receiver] = [0] if edges is STAR else np.flatnonzero(one.sends & state.links[device])
            at_full_db.append(state.link_snr_db[device, receiver])
            received_db.append(at_full_db[-1] + one.tx_power_dbm[device] - 10.0)
    assert min(at_full_db) < 17 < max(at_full_db)
    assert received_db == pytest.approx(np.minimum(at_full_db, 17.0))


def test_a_server_samples_as_usual_unless_the_policy_chooses():
    states, found = decisions("none", 4, power="channel_inversion")
    for state, one in zip(states, found, strict=True):
        assert np.flatnonzero(one.trains).tolist() == chosen(state._experiment, state.round)
    [one] = decisions("random", 1, own=lambda _: Decision(trains=np.arange(6) == 3))[1]
    assert np.flatnonzero(one.sends).tolist() == [3]
    with pytest.raises(BadInput, match=r"round 0: device 2: trains.*at most 2 \(aggregation.participation"):
        decisions("random", 1, own=lambda _: Decision(sends=True))
