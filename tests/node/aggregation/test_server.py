"""FedAvg, FedProx and SCAFFOLD with a server, through the rounds of all agents."""

from collections import Counter
from math import ceil

import numpy as np
import pytest

from coordinator.network.network import lay_out
from coordinator.schedule.pricing.cost_from_snr import CostInputs
from hearsay.planning.server import plan_server
from node.radio.phy import Phy
from protocol.experiment.participation import chosen
from protocol.link.channel import frame_layout
from protocol.wire.frame import FLAG_VOID, HEADER_BYTES, Kind
from tests.support.rehearsal import experiment_of, rehearse
from tests.support.server_runs import NUM_VALUES, losses, minimum, plain_loop, quadratic

HALF = {"participation": 0.5}
SCAFFOLD = {"correction": "scaffold"}
UNEQUAL = {"num_samples": 24, "partition": "quantity", "dirichlet_alpha": 1.0}
BY_SAMPLES = {"device_weights": "samples"}
CLEAR = {"kind": "digital", "snr": "given", "snr_db": 60.0, "fading": "none", "modulation": "qpsk"}
NOISY = CLEAR | {"snr_db": 8.0}
"""About half of the small packets are lost."""
SMALL_PACKETS = {"packet_bytes": 16}


def model_of(run, device=0):
    return run.parameters[f"device-{device}.safetensors"]


@pytest.mark.parametrize(
    ("sections", "method"),
    [
        ({"aggregation": HALF | {"step": 0.7}}, {}),
        ({"aggregation": HALF, "data": UNEQUAL, "training": BY_SAMPLES | {"local_epochs": 2}}, {}),
        ({"aggregation": HALF, "training": {"warmup_steps": 18}}, {"rate": lambda step: (step + 1) / 18}),
        ({"aggregation": HALF, "training": {"proximal": 2.0}}, {"mu": 2.0}),
        ({"aggregation": HALF | SCAFFOLD, "radio": CLEAR}, {"scaffold": True}),
        ({"aggregation": HALF | SCAFFOLD, "data": UNEQUAL, "training": BY_SAMPLES}, {"scaffold": True}),
    ],
    ids=["fedavg", "by samples", "schedule", "fedprox", "scaffold", "scaffold by samples"],
)
def test_global_model_is_that_of_a_plain_loop(sections, method):
    experiment = quadratic(**sections)
    expected = plain_loop(experiment, **method)
    np.testing.assert_allclose(model_of(rehearse(experiment)), expected, atol=1e-5)  # float32
    assert np.abs(expected - plain_loop(quadratic(aggregation=HALF))).max() > 0.01


def test_devices_are_chosen_equally_often_and_anew_in_each_round():
    experiment = quadratic(devices=5, aggregation={"participation": 0.4})
    pairs = Counter(tuple(chosen(experiment, round_)) for round_ in range(1000))
    assert len(pairs) == 10
    assert all(60 < times < 140 for times in pairs.values())
    assert len(chosen(quadratic(aggregation={"participation": 0.01}), 0)) == 1


@pytest.mark.parametrize(("cast", "vectors"), [("broadcast", 1), ("unicast", 2)])
def test_ledger_charges_uplinks_and_downlinks_of_the_chosen_alone(cast, vectors):
    aggregation = HALF | (SCAFFOLD if vectors == 2 else {})
    experiment = quadratic(aggregation=aggregation, radio=CLEAR | {"cast": cast, "tx_power_dbm": 20.0})
    run, radio = rehearse(experiment), experiment.radio
    bits_per_s = 2 * radio.code_rate * radio.bandwidth_hz
    frame_s = 8 * HEADER_BYTES / radio.bandwidth_hz + (32 * NUM_VALUES + 32) / bits_per_s  # with one CRC
    for round_ in range(experiment.rounds):
        now, then = (set(chosen(experiment, k)) for k in (round_, round_ + 1))
        downlinks = len(then - {0}) if cast == "unicast" else 1
        for device, reports in run.reports.items():
            report, links = reports[round_], reports[round_].links.values()
            sends, hears = (device in now, device in then) if device else (downlinks, len(now - {0}))
            assert sum(link.tx_j for link in links) == pytest.approx(0.1 * vectors * sends * frame_s)
            assert sum(link.rx_j for link in links) == pytest.approx(0.05 * vectors * hears * frame_s)
            assert (report.local_steps, report.cost.compute_j > 0) == (3 * (device in now), device in now)
            assert not any(link.missing for link in links)


def test_a_round_takes_a_turn_for_each_chosen_device_and_one_for_the_server():
    experiment = quadratic(devices=6, aggregation=HALF, radio=CLEAR, device={"cycles_per_sample": 1e6})
    run = rehearse(experiment)
    [uplink, *_] = (link for link in run.reports[0][0].links.values() if link.rx_air_s)
    superframe_s, computing_s = (
        4 * uplink.rx_air_s,
        max(r[0].cost.compute_air_s for r in run.reports.values()),
    )
    round_s = (ceil(computing_s / superframe_s) + 1) * superframe_s  # the first client waits for its turn
    assert [run.air_s(device) for device in range(6)] == pytest.approx([6 * round_s] * 6)


def test_the_downlink_waits_for_the_local_steps_of_the_servers_own_device():
    device = {"cpu_hz": 3e6, "cycles_per_sample": [1e6, 2e5, 2e5, 2e5]}  # 1 s and 0.2 s for three steps
    run = rehearse(quadratic(rounds=2, device=device, training={"batch_size": 1}))
    assert [run.air_s(device) for device in range(4)] == pytest.approx([2.0] * 4)


def test_a_lost_packet_leaves_a_client_out_of_the_mean_or_with_its_older_values(monkeypatch):
    arrived, receive = {}, Phy.receive

    def noting(self, header, frame_format, *, turn):
        air_s, reception = receive(self, header, frame_format, turn=turn)
        of_values = np.repeat(reception.intact, frame_format.layout.values_per_packet)[:NUM_VALUES]
        arrived[header.round, header.sender, self._peers.device] = of_values
        return air_s, reception

    monkeypatch.setattr(Phy, "receive", noting)
    experiment = quadratic(aggregation=HALF, radio=NOISY, codec=SMALL_PACKETS, training={"local_steps": 1})
    run, own, held = rehearse(experiment), losses(experiment), np.zeros((4, NUM_VALUES))
    for k in range(experiment.rounds):
        counts = {i: arrived[k, i, 0] if i else np.ones(NUM_VALUES) for i in chosen(experiment, k)}
        total = sum(count * -0.1 * own[i][0][0] * (held[i] - own[i][1][0]) for i, count in counts.items())
        held[0] += total / np.maximum(sum(counts.values()), 1)
        for i in set(chosen(experiment, k + 1)) - {0}:
            held[i] = np.where(arrived[k, 0, i], held[0], held[i])
    np.testing.assert_allclose([model_of(run, i) for i in range(4)], held, atol=1e-6)
    for end in (1, 2):
        assert 0.2 < np.mean([mask for key, mask in arrived.items() if key[end] == 0]) < 0.9


@pytest.mark.long
def test_scaffold_finds_the_minimum_in_spite_of_lost_packets_and_fedavg_does_not():
    def distance(**aggregation):
        radio = NOISY | {"snr_db": 9.0}
        experiment = quadratic(rounds=80, aggregation=HALF | aggregation, radio=radio, codec=SMALL_PACKETS)
        return np.abs(model_of(rehearse(experiment)) - minimum(experiment)).max()

    assert distance(**SCAFFOLD) < 1e-3
    assert distance() > 0.05


def test_results_do_not_depend_on_the_order_of_arrival():
    radio = NOISY | {"arq": "selective_repeat", "cast": "unicast"}
    experiment = quadratic(rounds=4, aggregation=HALF | SCAFFOLD, radio=radio, codec=SMALL_PACKETS)
    one, other = (rehearse(experiment, seed=seed) for seed in (0, 1))
    assert one.ledgers() == other.ledgers()
    assert model_of(one).tobytes() == model_of(other).tobytes()
    assert all(sum(k.packets_resent for r in one.reports[d] for k in r.links.values()) for d in (0, 1))


@pytest.mark.parametrize("silent", [(2, 0), (0, 2)], ids=["uplink", "downlink"])
def test_a_link_that_the_host_cuts_for_a_while_gets_back_in_step(silent):
    def lets_through(sender, receiver, header):
        return (sender, receiver) != silent or header.round != 2

    radio = CLEAR | {"arq": "selective_repeat"}
    run = rehearse(quadratic(rounds=7, radio=radio), lets_through=lets_through)
    missing = {
        (device, other, report.round)
        for device, reports in run.reports.items()
        for report in reports
        for other, link in report.links.items()
        if link.missing
    }
    assert (*silent[::-1], 2) in missing
    assert all(2 in ends and round_ < 5 for *ends, round_ in missing), missing
    assert {model_of(run, device).tobytes() for device in range(4)} == {model_of(run).tobytes()}


@pytest.mark.parametrize("local", [[], ["*.bias"]], ids=["common", "personal"])
def test_the_score_is_that_of_the_global_model(local):
    experiment = experiment_of(
        rounds=3,
        aggregation={"kind": "server"} | HALF,
        model={"local": local},
        training={"evaluate_every": 1},
    )
    run = rehearse(experiment)
    for round_ in range(3):
        evaluating = {device for device, reports in run.reports.items() if reports[round_].metrics}
        with_model = chosen(experiment, round_ + 1) if round_ < 2 else range(4)
        assert evaluating == {0, *(with_model if local else ())}
    idle = [(d, k) for d in (1, 2, 3) for k in range(3) if d not in chosen(experiment, k)]
    sent = {(d, h.round): h for d in (1, 2, 3) for _, h, _ in run.said[d] if h.kind is Kind.PARAMETERS}
    assert idle == [key for key, header in sent.items() if header.flags & FLAG_VOID]


@pytest.mark.parametrize(
    ("aggregation", "radio", "tolerance"),
    [
        (HALF | SCAFFOLD, CLEAR, 1e-9),
        (HALF, CLEAR | {"access": "parallel", "cast": "unicast"}, 1e-9),
        pytest.param({}, NOISY | {"arq": "selective_repeat"}, 0.1, marks=pytest.mark.long),
    ],
)
def test_plan_has_the_costs_of_the_run(aggregation, radio, tolerance):
    rounds = 6 if tolerance < 0.1 else 60
    experiment = quadratic(
        rounds=rounds,
        aggregation=aggregation,
        radio=radio,
        codec=SMALL_PACKETS,
        training={"batch_size": 1},
        device={"cycles_per_sample": 1e5},
    )
    planned, _ = plan_server(
        CostInputs(experiment, frame_layout(experiment, NUM_VALUES), lay_out(experiment))
    )
    run = rehearse(experiment)
    assert planned.air_s == pytest.approx(run.air_s(0), rel=tolerance)
    assert [one.joules for one in planned.devices] == pytest.approx(
        list(map(run.joules, range(4))), rel=tolerance
    )
