"""A policy on a server: the channel, the ledger and the clock obey its decisions."""

from collections import Counter

import numpy as np
import pytest
from pydantic import ValidationError

from coordinator.schedule.pricing.server.replay import ServerReplay
from hearsay import Decision
from hearsay.planning.aggregation import policy_warnings
from tests.support.ether import Port
from tests.support.policies import POLICIES
from tests.support.rehearsal import experiment_of, rehearse
from tests.support.server_runs import CLEAR, inputs_of, plain_loop, plan_of, quadratic

HALF = {"participation": 0.5}
LOSSY = CLEAR | {"snr_db": 9.0, "fading": "rayleigh", "arq": "selective_repeat", "max_attempts": 3}
ONE_SAMPLE = {"batch_size": 1}  # all that a device has
ANALOG = {"kind": "analog", "snr": "given", "snr_db": 20.0, "fading": "none"}
# At 1 MHz: a header has 480 bits of BPSK, and 8 float32 with a CRC are 144 symbols of QPSK.
HEADER_S, PACKET_S, ENTRY_S, REPORT_S, STEP_S = 480e-6, 144e-6, 160e-6, 576e-6, 2e-3
FRAME_S = HEADER_S + PACKET_S
SEEN = {}


def watching(state, **fields):
    SEEN[state.round] = state.energy_left_j, state.loss, state.update_norm
    return Decision(**fields)


def blind(state, **fields):
    return Decision(**fields)


def richest(state):
    return Decision(sends=np.isin(range(4), np.argsort(-np.nan_to_num(state.energy_left_j))[:2]))


def policy(function, **options):
    return {"kind": f"{__name__}:{function.__name__}", "options": options}


def model_of(run):
    return run.parameters["device-0.safetensors"]


def last_round_s(run):
    return run.reports[0][-1].cost.air_s - run.reports[0][-2].cost.air_s


@pytest.mark.parametrize(("correction", "order"), [("none", 3), ("scaffold", 0)])
def test_a_policy_that_decides_nothing_is_fedavg_within_its_plan(correction, order):
    aggregation, radio = HALF | {"correction": correction}, CLEAR | {"grid": "fitted"}
    experiment = quadratic(policy=policy(watching), aggregation=aggregation, radio=radio, training=ONE_SAMPLE)
    run, plan = rehearse(experiment, seed=order), plan_of(experiment)
    expected = plain_loop(experiment, scaffold=correction == "scaffold")
    np.testing.assert_allclose(model_of(run), expected, atol=1e-5)  # float32
    assert 0.75 * plan.air_s < run.air_s(0) <= plan.air_s
    assert 0.75 * plan.joules < sum(map(run.joules, range(4))) <= plan.joules


@pytest.mark.parametrize(
    ("sections", "power_dbm"),
    [
        ({"radio": CLEAR}, 10),
        ({"radio": LOSSY}, 0),
        ({"radio": LOSSY | {"access": "parallel", "cast": "unicast"}}, 0),
        ({"radio": LOSSY, "aggregation": HALF | {"correction": "scaffold"}}, 0),
        ({"radio": LOSSY | {"cast": "unicast"}, "codec": {"kind": "top_k", "share": 0.5}}, 0),
        ({"radio": ANALOG}, 10),
    ],
    ids=["clear", "retransmissions", "parallel", "scaffold", "top-k", "analog"],
)
def test_slow_clients_with_weak_signals_stay_within_the_bound_of_the_plan(sections, power_dbm):
    slowest = policy(watching, sends=[False, False, True, True], tx_power_dbm=power_dbm)
    usual = {"aggregation": HALF, "training": ONE_SAMPLE, "device": {"cpu_hz": [1e9, 1e9, 1e8, 1e8]}}
    experiment = quadratic(rounds=8, policy=slowest, **usual | sections)
    run, inputs = rehearse(experiment), inputs_of(experiment)
    most_j, most_s = ServerReplay(inputs).worst_round()
    ends_s = [0.0, *(report.cost.air_s for report in run.reports[0])]
    assert 0.6 < np.diff(ends_s).max() / most_s < 1 + 1e-9
    assert 0.6 < sum(map(run.joules, range(4))) / 8 / most_j < 1 + 1e-9
    [warning] = policy_warnings(inputs, None)
    assert f"at most {most_s:.3g} s and {most_j:.3g} J" in warning


def test_the_bound_covers_the_clients_that_need_most_energy():
    device = {"cpu_hz": [1e8, 1e8, 1e9, 2e9], "idle_power_w": 0}
    fastest = policy(watching, sends=[False, False, True, True])
    experiment = quadratic(radio=CLEAR, training=ONE_SAMPLE, aggregation=HALF, device=device, policy=fastest)
    most_j, _ = ServerReplay(inputs_of(experiment)).worst_round()
    spent_j = sum(map(rehearse(experiment).joules, range(4)))
    assert 0.95 * most_j < spent_j / experiment.rounds <= most_j


def test_the_bound_covers_devices_that_lower_their_frequency():
    device = {"frequency": "deadline", "cpu_min_hz": 1e7, "idle_power_w": 0}
    sections = {"radio": CLEAR, "training": ONE_SAMPLE, "budget": {"seconds": 4.0}}
    experiment = quadratic(policy={"kind": "random"}, device=device, **sections)
    _, most_s = ServerReplay(inputs_of(experiment)).worst_round()
    assert 0.9 * most_s < last_round_s(rehearse(experiment)) <= most_s


def test_a_round_takes_two_messages_in_each_direction(monkeypatch):
    """The frames of the schedule and of the clocks share a message with the model or the update."""
    receivers, send = Counter(), Port.send

    def counted(port, device, header, outgoing):
        receivers[device] += 1
        return send(port, device, header, outgoing)

    monkeypatch.setattr(Port, "send", counted)
    settings = {"devices": 2, "radio": CLEAR, "data": {"num_features": 200}, "policy": policy(blind)}
    rehearse(quadratic(rounds=2, **settings))
    of_two = receivers.copy()
    receivers.clear()
    rehearse(quadratic(rounds=5, **settings))
    assert receivers - of_two == {0: 2 * 3, 1: 2 * 3}


def test_time_and_energy_follow_what_is_sent():
    decision = {
        "trains": [False, True, True, True, False],
        "sends": [False, True, True, False, False],
        "tx_power_dbm": [10, 0, 10, 10, 10],
        "bits": [32, 32, 4, 32, 32],
        "local_steps": [3, 2, 2, 1, 3],
    }
    experiment = quadratic(
        devices=5, rounds=2, radio=CLEAR, budget={"joules": 1.0}, policy=policy(watching, **decision)
    )
    run = rehearse(experiment)
    short_s = HEADER_S + (8 * 4 + 32 + 32) / 2e6  # with a scale and a CRC
    opening_s = HEADER_S + 3 * ENTRY_S + FRAME_S
    # Device 3 reports while the other two still train.
    assert last_round_s(run) == pytest.approx(opening_s + 2 * STEP_S + FRAME_S + short_s + 2 * REPORT_S)
    links = {device: run.reports[device][1].links[0] for device in (1, 2, 3)}
    assert [link.rx_j for link in links.values()] == pytest.approx([0.05 * opening_s] * 3)
    frames_j = np.array([0.001 * FRAME_S, 0.01 * short_s, 0.0])
    assert [link.tx_j for link in links.values()] == pytest.approx(frames_j + 0.01 * REPORT_S)
    assert run.joules(4) == pytest.approx(0.01 * run.air_s(0))
    assert [run.reports[device][1].local_steps for device in range(5)] == [0, 2, 2, 1, 0]
    energy_left_j, loss, norm = SEEN[1]
    first = rehearse(experiment.model_copy(update={"rounds": 1}))
    assert energy_left_j == pytest.approx([1 - first.joules(device) for device in range(5)])
    assert loss[1:4].tolist() == [first.reports[device][0].loss for device in (1, 2, 3)]
    assert np.isnan(norm).tolist() == [True, False, False, False, True]


def test_only_senders_are_averaged_and_only_a_reader_pays_for_reports():
    one = [False, True, False, False]
    alone, among_others, rounded = (
        rehearse(quadratic(rounds=2, radio=CLEAR, policy=policy(blind, sends=one, **more)))
        for more in ({}, {"trains": True}, {"bits": 6})
    )
    assert model_of(alone).tobytes() == model_of(among_others).tobytes()
    assert 0 < np.abs(model_of(alone) - model_of(rounded)).max() < 0.1
    assert last_round_s(alone) == pytest.approx(HEADER_S + ENTRY_S + 2 * FRAME_S + 3 * STEP_S)


def test_uplinks_in_their_shares_of_the_band_overlap():
    radio = CLEAR | {"access": "parallel", "shared_bandwidth": True}
    decision = policy(blind, sends=[False, True, True, False], band_share=[1, 0.4, 0.6, 1])
    run = rehearse(quadratic(rounds=2, radio=radio, policy=decision))
    opening_s = (HEADER_S + 2 * ENTRY_S + FRAME_S) / 0.25
    assert last_round_s(run) == pytest.approx(opening_s + 3 * STEP_S + FRAME_S / 0.4)


def test_clients_with_parts_of_their_own_evaluate_only_the_model_of_this_round():
    sections = {
        "model": {"local": ["*bias"]},
        "training": {"evaluate_every": 1},
        "policy": {"kind": "round_robin"},
    }
    run = rehearse(experiment_of(rounds=3, aggregation=HALF | {"kind": "server"}, **sections))
    evaluating = [[d for d in range(4) if run.reports[d][k].metrics] for k in range(3)]
    assert evaluating == [[0, 1], [0, 2, 3], [0, 1, 2, 3]]


def test_the_channel_obeys_the_power():
    decision = policy(blind, tx_power_dbm=[10, 10, -60, 10])
    links = rehearse(quadratic(rounds=1, radio=CLEAR, policy=decision)).reports[0][0].links
    assert [links[device].packets_lost for device in (1, 2, 3)] == [0, 1, 0]


def test_analog_noise_follows_the_power_and_time_the_senders():
    sends, data = [False, True, True, False], {"num_features": 2000}
    exact, full, weak = (
        rehearse(quadratic(rounds=1, data=data, radio=radio, policy=policy(blind, sends=sends, **more)))
        for radio, more in (({}, {}), (ANALOG, {}), (ANALOG, {"tx_power_dbm": -10}))
    )
    errors = [np.linalg.norm(model_of(run) - model_of(exact)) for run in (full, weak)]
    assert errors[1] / errors[0] == pytest.approx(10, rel=1e-3)
    norms_s = 3 * (HEADER_S + 32e-6)  # of two senders, and the answer
    assert full.air_s(0) == pytest.approx(HEADER_S + 2 * ENTRY_S + 3 * STEP_S + norms_s + 1000e-6)


@pytest.mark.parametrize(
    "sections",
    [
        {"radio": LOSSY},
        pytest.param({"radio": LOSSY, "aggregation": {"correction": "scaffold"}}, marks=pytest.mark.long),
        pytest.param({"radio": ANALOG | {"fading": "rayleigh"}, "policy": None}, marks=pytest.mark.long),
        pytest.param(
            {"radio": LOSSY | {"cast": "unicast"}, "codec": {"kind": "top_k", "share": 0.5}, "policy": None},
            marks=pytest.mark.long,
        ),
    ],
    ids=["retransmissions", "scaffold", "analog", "top-k"],
)
def test_resumes_bit_for_bit_whatever_the_order_of_frames(sections):
    restless = {"kind": f"{POLICIES}:restless", "options": {"private": True}}
    if "policy" in sections:  # the bits are fixed
        baseline = {"kind": "round_robin", "power": "channel_inversion"}
        sections = sections | {"policy": baseline, "aggregation": HALF}
    experiment = quadratic(**{"rounds": 5, "policy": restless, "runtime": {"checkpoint_every": 3}} | sections)
    whole = rehearse(experiment, checkpoint_every=3)
    resumed = rehearse(experiment, seed=3, resumes=(whole, 3))
    assert model_of(resumed).tobytes() == model_of(whole).tobytes()
    assert resumed.ledgers() == {device: reports[3:] for device, reports in whole.ledgers().items()}


def test_clients_leave_within_their_budgets_and_others_take_their_places():
    budgets = [1.0, 0.003, 0.003, 0.003]
    experiment = quadratic(
        rounds=12,
        radio=CLEAR,
        training=ONE_SAMPLE,
        aggregation=HALF,
        budget={"joules": budgets},
        policy=policy(richest),
    )
    run = rehearse(experiment)
    assert all(0.002 < run.joules(device) <= 0.003 for device in (1, 2, 3))
    assert [run.rounds(device) == 12 for device in range(4)] == [True, False, False, False]
    assert not any(link.missing == "wall" for one in run.reports[0] for link in one.links.values())


@pytest.mark.parametrize(
    ("section", "key", "value"),
    [
        ("aggregation", "staleness_rounds", 2),
        ("aggregation", "clusters", 2),
        ("radio", "access", "csma"),
        ("radio", "duty_cycle", 0.5),
    ],
)
def test_refusals(section, key, value):
    sections = {"policy": {"kind": "random"}, "radio": CLEAR, "aggregation": {}}
    with pytest.raises(ValidationError, match=f"policy.kind = random: .* {section}.{key}"):
        quadratic(**sections | {section: sections[section] | {key: value}})
