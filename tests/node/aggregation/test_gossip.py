"""Gossip between real devices in one process: mixing, losses and failures.

There are two transports: ZeroMQ, with a thread for each device, and the ether of tests/support/ether.py.
"""

from concurrent.futures import ThreadPoolExecutor

import numpy as np
import pytest
import torch
import zmq
from scipy.stats import norm

from node.aggregation.mixing import WeightedSum
from node.control.control import SLICE_WALL_S, Leave
from protocol.experiment.sections.radio import Radio
from protocol.experiment.sections.runtime import Runtime
from protocol.link.channel import frame_layout
from protocol.radio.link_budget import packet_loss_probability
from protocol.wire.codecs.codec import decode
from protocol.wire.device_stats import DeviceStats
from protocol.wire.frame import HEADER_BYTES
from protocol.wire.messages.from_coordinator import DeviceDied
from tests.support.devices import (
    LIVENESS_WALL_S,
    NUM_VALUES,
    Device,
    Told,
    ack_from,
    complete,
    drift,
    experiment_of,
    frame_from,
    incarnation_of,
    learned,
    live_over_sockets,
    live_together,
    neighbours_of,
    ring,
    sockets,
)
from tests.support.ether import PATIENCE_S, Ether, Port, Script
from tests.support.oracle import Oracle

IDEAL = Radio(kind="ideal")
SYMMETRIC = Radio(coherence_packets=2)
ONE_SIDED = Radio(coherence_packets=2, symmetric=False)
RADIOS = pytest.mark.parametrize(
    "radio", [IDEAL, SYMMETRIC, ONE_SIDED], ids=["ideal", "symmetric", "one-sided"]
)


@pytest.mark.parametrize("scheme", ["tcp", "inproc"])
def test_complete_graph_over_ideal_radio(scheme):
    pasts = live_over_sockets(scheme, experiment_of(IDEAL), complete(4), num_rounds=1)
    average = np.mean([learned(device, 0) for device in range(4)], axis=0, dtype=np.float64)
    for past in pasts.values():
        np.testing.assert_allclose(past.x[0], average, rtol=0, atol=1e-6)


@RADIOS
@pytest.mark.parametrize("weights", [complete(3), ring(5)], ids=["complete", "ring"])
def test_matches_central_computation(radio, weights):
    """The central computation knows the weights of all devices and the radio's seed."""
    num_devices = len(weights)
    experiment = experiment_of(radio, devices=num_devices)
    pasts = live_together(Ether(num_devices), experiment, weights, num_rounds=4)
    for round_, xs in enumerate(Oracle(experiment, weights).lives(4)):
        for device, past in pasts.items():
            np.testing.assert_allclose(past.x[round_], xs[device], rtol=0, atol=1e-5)


@pytest.mark.parametrize("codec", ["float32", "float16", "int8", "fp8"])
@pytest.mark.parametrize("scheme", ["tcp", "inproc"])
def test_gossip_steps_over_ideal_radio(scheme, codec):
    weights = ring(5)
    experiment = experiment_of(IDEAL, devices=5, codec=codec, gossip_steps=3)
    pasts = live_over_sockets(scheme, experiment, weights, num_rounds=1)
    xs = np.array([learned(device, 0) for device in range(5)], dtype=np.float64)
    wanted = np.linalg.matrix_power(weights, 3) @ xs
    # Each gossip step may round by a quantum of its format; those of int8 are max|x| / 127, and max|x| < 4.
    atol = {"float32": 1e-6, "float16": 3 * 2e-3, "int8": 3 * 4 / 127, "fp8": 3 * 0.25}[codec]
    for device, past in pasts.items():
        np.testing.assert_allclose(past.x[0], wanted[device], rtol=0, atol=atol)
    if codec in ("int8", "fp8"):  # each gossip step rounds again
        again = live_over_sockets(scheme, experiment, weights, num_rounds=1)
        assert all(np.array_equal(again[device].x, past.x) for device, past in pasts.items())


def test_gossip_steps_over_lossy_radio():
    experiment = experiment_of(SYMMETRIC, gossip_steps=3)
    pasts = live_together(Ether(4), experiment, complete(4), num_rounds=3)
    once = live_together(Ether(4), experiment_of(SYMMETRIC), complete(4), num_rounds=3)
    num_packets = frame_layout(experiment, NUM_VALUES).num_packets
    assert drift(pasts, 3) < 2e-6
    for device, past in pasts.items():
        for round_ in range(3):
            for neighbour, report in past.links[round_].items():
                first = once[device].links[round_][neighbour]
                assert report.packets_sent == 3 * num_packets
                assert report.tx_j == pytest.approx(3 * first.tx_j)
                assert report.rx_air_s == pytest.approx(3 * first.rx_air_s)
        assert past.air_s[0] > 2.5 * once[device].air_s[0]
    flips = [[h.bit_errors for r in past.links for h in r.values()] for past in pasts.values()]
    first = [[h.bit_errors for r in past.links for h in r.values()] for past in once.values()]
    assert 2 < np.sum(flips) / np.sum(first) < 4
    assert not np.array_equal(flips, 3 * np.array(first))  # as with one draw for all gossip steps
    lost = [h.packets_lost for past in pasts.values() for r in past.links for h in r.values()]
    assert 0.2 * 3 * num_packets < np.mean(lost) < 0.8 * 3 * num_packets


@RADIOS
def test_arrival_order_does_not_change_results(radio):
    """Each device has four neighbours: a sum of so many floats depends on their order."""
    experiment, weights = experiment_of(radio, devices=5, gossip_steps=2), complete(5)
    first = live_over_sockets("tcp", experiment, weights, num_rounds=2)
    lives = []
    orders = set()
    for seed in range(2):
        shuffled = Ether(5, seed)
        lives.append(live_together(shuffled, experiment, weights, num_rounds=2))
        orders.add(tuple(shuffled.arrivals))
        assert shuffled.wall_s == 0  # no timeout
    assert len(orders) == 2
    for pasts in lives:
        for device, past in pasts.items():
            assert np.array_equal(past.x, first[device].x)
            assert past.links == first[device].links
            assert past.air_s == first[device].air_s


@pytest.mark.parametrize("codec", ["float32", "float16", "int8", "fp8"])
def test_symmetric_losses_preserve_mean(codec):
    experiment = experiment_of(SYMMETRIC, codec=codec)
    pasts = live_together(Ether(4), experiment, complete(4), num_rounds=5)
    num_packets = frame_layout(experiment, NUM_VALUES).num_packets
    lost = [
        report.packets_lost for past in pasts.values() for round_ in past.links for report in round_.values()
    ]
    assert 0.2 < np.mean(lost) / num_packets < 0.8  # or it would prove nothing
    assert drift(pasts, 5) < 2e-6
    experiment = experiment_of(ONE_SIDED, codec=codec)
    assert drift(live_together(Ether(4), experiment, complete(4), num_rounds=5), 5) > 0.01


@pytest.mark.parametrize(("weights", "devices"), [(complete(4), 4), (ring(6), 6)], ids=["complete", "ring"])
def test_drift_of_one_sided_losses(weights, devices):
    """E||drift||^2 = p (1 - p) / N^2 sum_ij W_ij^2 ||x_j - x_i||^2 per round, with packet loss 1 - p.

    Without fading, losses are independent and equally likely for all packets. The mean over 100 independent
    rounds is compared at 99 % over both cases. It is normal by the central limit theorem: each term is itself
    a sum over 20 packets and at least 12 directed links. The parameters are reset before every round.
    """
    radio, snr_db = Radio(fading="none", symmetric=False), 9.5
    experiment, num_rounds = experiment_of(radio, devices=devices), 100
    layout = frame_layout(experiment, NUM_VALUES)
    assert set(layout.packet_bits) == {512}  # all packets are full, so one p holds for all
    xs = np.array([learned(device, 0) for device in range(devices)])
    p = 1 - float(packet_loss_probability(radio, "qpsk", np.array(10 ** (snr_db / 10)), 512))
    assert 0.4 < p < 0.6
    differences = xs[:, np.newaxis].astype(np.float64) - xs[np.newaxis]
    expected = p * (1 - p) / devices**2 * np.sum(weights**2 * np.sum(differences**2, axis=2))
    ether = Ether(devices)

    def program(number):
        port, mixed = Port(ether, number), []
        device = Device(experiment, weights, number, port, snr_db=lambda a, b: snr_db)

        def run():
            for round_ in range(num_rounds):
                device.x.zero_()
                xhat, arrived = device.exchange(round_, x=xs[number])
                arrived.mix_(device.x, xhat)
                mixed.append(device.x.numpy().astype(np.float64))
            return np.array(mixed)

        return run

    mixed = np.array(list(ether.run({number: program(number) for number in range(devices)}).values()))
    moves = np.sum((mixed.mean(axis=0) - xs.mean(axis=0, dtype=np.float64)) ** 2, axis=1)
    half_width = norm.isf(0.01 / 2 / 2) * moves.std(ddof=1) / np.sqrt(num_rounds)
    assert half_width < 0.1 * expected  # or it would prove little
    assert abs(moves.mean() - expected) < half_width


@RADIOS
def test_link_reports_match_channel(radio):
    experiment, weights = experiment_of(radio), ring(4)
    layout, oracle = frame_layout(experiment, NUM_VALUES), Oracle(experiment, weights)
    pasts = live_together(Ether(4), experiment, weights, num_rounds=3)
    corrupted = 0
    for device, past in pasts.items():
        for round_, reports in enumerate(past.links):
            assert list(reports) == neighbours_of(weights, device)
            for other, report in reports.items():
                received = oracle.apply_channel(round_, other, device)
                assert report.missing == ""
                assert report.packets_sent == layout.num_packets
                assert (report.packets_resent, report.attempts) == (0, 1)
                assert report.packets_corrupted == np.count_nonzero(~received.intact)
                assert report.packets_lost == np.count_nonzero(~oracle.mask(round_, other, device))
                assert report.bit_errors == received.bit_errors
                corrupted += report.packets_corrupted
    assert (corrupted > 0) == (radio is not IDEAL)


@RADIOS
def test_bytes_sent(radio):
    experiment = experiment_of(radio)
    layout = frame_layout(experiment, NUM_VALUES)
    pasts = live_together(Ether(4), experiment, ring(4), num_rounds=3)
    frame = HEADER_BYTES + layout.payload_bytes
    if radio is SYMMETRIC:
        frame += HEADER_BYTES + -(-layout.num_packets // 8)
    for past in pasts.values():
        assert past.bytes_sent == [2 * frame] * 3


def test_received_frames_are_released(monkeypatch):
    added = []
    add_ = WeightedSum.add_received_

    def note(arrived, inbound, *args):
        added.append((inbound, len(inbound.pieces)))
        add_(arrived, inbound, *args)

    monkeypatch.setattr(WeightedSum, "add_received_", note)
    live_together(Ether(4), experiment_of(SYMMETRIC), ring(4), num_rounds=1)
    assert [num_pieces for _, num_pieces in added] == [1] * 8
    assert all(inbound.pieces == [] for inbound, _ in added)


@pytest.mark.parametrize("diverged", [np.nan, np.inf])
@RADIOS
def test_non_finite_values_are_not_mixed(radio, diverged):
    """Their checksums are valid: a diverged neighbour does send such values."""
    experiment, weights = experiment_of(radio, devices=3), complete(3)
    layout, oracle = frame_layout(experiment, NUM_VALUES), Oracle(experiment, weights)
    ether = Ether(3)

    def program(number):
        device, x = Device(experiment, weights, number, Port(ether, number)), learned(number, 0)
        if number == 1:
            x[layout.values(2)] = diverged

        def run():
            xhat, arrived = device.exchange(0, x=x)
            arrived.mix_(device.x, xhat)
            return device.x.numpy(), device.radio.tally().link_reports()

        return run

    results = ether.run({number: program(number) for number in range(3)})
    for device in (0, 2):
        mixed, reports = results[device]
        assert np.isfinite(mixed).all()
        arrived = oracle.mask(0, 1, device)
        assert reports[1].packets_lost == np.count_nonzero(~arrived)
        assert reports[1].packets_not_finite == arrived[2]
        assert reports[1].packets_corrupted == np.count_nonzero(~oracle.apply_channel(0, 1, device).intact)


def test_single_device():
    experiment = experiment_of(SYMMETRIC, devices=1)
    alone = Ether(1)
    (past,) = live_together(alone, experiment, np.eye(1), num_rounds=2).values()
    assert np.array_equal(past.x[1], learned(0, 0) + learned(0, 1))
    assert past.links == [{}, {}]
    assert past.bytes_sent == [0, 0]
    assert past.air_s == [0, 0]
    assert alone.wall_s == 0


@RADIOS
def test_silent_neighbour_costs_one_timeout(radio):
    experiment, weights = experiment_of(radio, devices=3), complete(3)
    ether, clock = Ether(3), []
    layout = frame_layout(experiment, NUM_VALUES)

    def program(number):
        device = Device(experiment, weights, number, Port(ether, number))
        return lambda: device.live(range(4), before_round=lambda _: clock.append(ether.wall_s))

    pasts = ether.run({0: program(0), 2: program(2)})
    assert sorted(clock) == [0.0] * 2 + [LIVENESS_WALL_S] * 6
    assert ether.wall_s == LIVENESS_WALL_S
    for device, past in pasts.items():
        for reports in past.links:
            assert reports[1].missing == "wall"
            assert (reports[1].packets_lost, reports[1].packets_corrupted) == (
                0,
                0,
            )  # counted as a missing frame
            assert reports[1].packets_sent == layout.num_packets  # it may return
            assert reports[2 - device].missing == ""
    # Its weight is left out: rows still sum to 1, and the two others mix with unchanged weights.
    oracle = Oracle(experiment, weights)
    oracle.weights = weights.copy()
    oracle.weights[1] = oracle.weights[:, 1] = 0
    for round_, xs in enumerate(oracle.lives(4)):
        for device, past in pasts.items():
            np.testing.assert_allclose(past.x[round_], xs[device], rtol=0, atol=1e-5)


def test_silent_neighbour_over_sockets():
    experiment = experiment_of(SYMMETRIC, devices=2).model_copy(
        update={"runtime": Runtime(liveness_wall_s=0.3)}
    )
    with sockets("tcp", experiment, complete(2)) as transports:
        device = Device(experiment, complete(2), 0, transports[0])
        for round_ in range(20):
            _, arrived = device.exchange(round_)
            assert device.radio.tally().link_reports()[1].missing == "wall"
            assert not arrived.m.any()
            assert sum(device.watch.stages().values()) > 0.29
    assert device.watch.stages()["wait"] < 0.6  # in 20 rounds


@RADIOS
def test_death_ends_wait(radio):
    experiment, weights, ether = experiment_of(radio, devices=3), complete(3), Ether(3)
    death = DeviceDied(device=1, incarnation=incarnation_of(1))

    def program(number):
        device = Device(experiment, weights, number, Port(ether, number))
        return lambda: device.live(range(3), control=Told(death))

    pasts = ether.run({0: program(0), 2: program(2)})
    assert ether.wall_s <= SLICE_WALL_S
    layout = frame_layout(experiment, NUM_VALUES)
    for device, past in pasts.items():
        assert [reports[1].missing for reports in past.links] == ["dead"] * 3
        assert [reports[1].packets_lost for reports in past.links] == [0] * 3
        assert [reports[1].packets_sent for reports in past.links] == [layout.num_packets, 0, 0]
        assert [reports[2 - device].missing for reports in past.links] == [""] * 3


def test_death_of_other_incarnation():
    experiment, weights, ether = experiment_of(SYMMETRIC, devices=2), complete(2), Ether(2)
    device = Device(experiment, weights, 0, Port(ether, 0))
    control = Told(DeviceDied(device=1, incarnation=incarnation_of(1) - 1))
    past = ether.run({0: lambda: device.live(range(1), control=control)})[0]
    assert past.links[0][1].missing == "wall"
    assert ether.wall_s == LIVENESS_WALL_S


def test_control_message_wakes_waiting_device():
    experiment = experiment_of(SYMMETRIC, devices=2)
    experiment = experiment.model_copy(update={"runtime": Runtime(liveness_wall_s=10 * PATIENCE_S)})
    death = DeviceDied(device=1, incarnation=incarnation_of(1))

    class OnSocket:
        """Delivers the message once its socket is readable."""

        def news(self):
            return [death] if ours.poll(0) and ours.recv() else []

    with (
        sockets("tcp", experiment, complete(2)) as transports,
        zmq.Context() as context,
        context.socket(zmq.PAIR) as ours,
        context.socket(zmq.PAIR) as theirs,
        ThreadPoolExecutor(1) as pool,
    ):
        ours.bind("inproc://control")
        theirs.connect("inproc://control")
        transports[0].wake_on(ours)
        device = Device(experiment, complete(2), 0, transports[0])
        life = pool.submit(device.live, range(2), control=OnSocket())
        theirs.send(b"a death")
        assert [reports[1].missing for reports in life.result(PATIENCE_S).links] == ["dead", "dead"]


def test_leave():
    experiment, weights, ether = experiment_of(SYMMETRIC, devices=2), complete(2), Ether(2)
    device = Device(experiment, weights, 0, Port(ether, 0))
    with pytest.raises(Leave, match="told to stop"):
        ether.run({0: lambda: device.live(range(1), control=Told(Leave("told to stop")))})
    assert ether.wall_s <= SLICE_WALL_S


def test_frame_refused_by_full_queue():
    """It is not counted as sent, and the round continues without its packets."""
    experiment, weights, ether = experiment_of(SYMMETRIC, devices=2), complete(2), Ether(2)
    ports = [Port(ether, number) for number in range(2)]
    ports[0].forget(1)
    pasts = live_together(ether, experiment, weights, 1, ports=ports)
    num_packets = frame_layout(experiment, NUM_VALUES).num_packets
    assert pasts[0].links[0][1].packets_sent == 0
    assert pasts[1].links[0][0].packets_sent == num_packets
    for device, past in pasts.items():  # neither mixes the other: the mean is preserved
        assert past.links[0][1 - device].packets_lost == 0
        assert past.links[0][1 - device].missing == "wall"
        assert np.array_equal(past.x[0], learned(device, 0))


def test_acknowledgement_bitmap():
    """The first packet is the most significant bit."""
    experiment = experiment_of(SYMMETRIC)
    script = Script(frame_from(experiment, 1), ack_from(experiment, 1))
    Device(experiment, complete(2), 0, script).exchange(0)
    intact = Oracle(experiment, complete(2)).apply_channel(0, 1, 0).intact
    assert 0 < np.count_nonzero(intact) < len(intact)
    bits = "".join(f"{byte:08b}" for byte in script.said[1][2])
    assert bits == "".join("1" if ok else "0" for ok in intact).ljust(len(bits), "0")


def test_rounding_is_independent():
    """Otherwise rounding errors would not average out over neighbours and rounds."""
    experiment, x = experiment_of(IDEAL, codec="int8"), torch.from_numpy(learned(0, 0))

    def encoded(number, round_):
        gossip = Device(experiment, complete(4), number, Script()).gossip
        outgoings = gossip._exchange.encode(x, round_, 0, DeviceStats()).outgoing
        payloads = {outgoing.payload.tobytes() for outgoing in outgoings.values()}
        assert len(payloads) == 1  # the same for all neighbours
        return payloads.pop()

    assert encoded(0, 0) == encoded(0, 0)
    assert len({encoded(0, 0), encoded(0, 1), encoded(1, 0)}) == 3


class Tracker:
    """Stand-in for ZeroMQ's tracker: `done` once the buffer is no longer read."""

    done = False


def test_send_buffer_in_use_is_not_reused():
    exchange = Device(experiment_of(IDEAL), complete(2), 0, Script()).gossip._exchange
    trackers, sent = [Tracker() for _ in range(3)], []
    for round_, tracker in enumerate(trackers):
        x = torch.from_numpy(learned(0, round_))
        sent.append(exchange.encode(x, round_, 0, DeviceStats()).outgoing[1])
        sent[-1].sent(tracker)
    for round_, outgoing in enumerate(sent):
        values = decode(outgoing.payload, frame_layout(experiment_of(IDEAL), NUM_VALUES))
        assert np.array_equal(values, learned(0, round_))
    trackers[1].done = True
    assert exchange.encode(torch.zeros(NUM_VALUES), 3, 0, DeviceStats()).outgoing[1] is sent[1]


def test_stage_times_of_exchange():
    experiment = experiment_of(ONE_SIDED)
    device = Device(experiment, complete(2), 0, Script(frame_from(experiment, 1)))
    device.watch.restart()
    device.exchange(0)
    stages = device.watch.stages()
    assert stages["air"] > 0
    assert stages["decode"] > 0
    # Not part of the exchange:
    assert [stages[name] for name in ("train", "mix")] == [0, 0]


@RADIOS
def test_returning_neighbour_is_awaited(radio):
    """Device 1 stalls for three timeouts, then catches up: it trains in no time, device 0 takes a second."""
    experiment, weights, ether = experiment_of(radio, devices=2), complete(2), Ether(2)
    ports, num_rounds = [Port(ether, number) for number in range(2)], 100

    def program(number):
        device = Device(experiment, weights, number, ports[number])

        def train(round_):
            if number == 0:
                ports[0].stall(1.0)
            elif round_ == 0:
                ports[1].stall(3 * LIVENESS_WALL_S)

        return lambda: device.live(range(num_rounds), before_round=train)

    pasts = ether.run({number: program(number) for number in range(2)})
    missing = {
        device: [reports[1 - device].missing for reports in past.links] for device, past in pasts.items()
    }
    assert missing[0][0] == "wall"
    for reasons in missing.values():
        assert set(reasons) <= {"", "wall"}
        assert set(reasons[-num_rounds // 2 :]) == {""}
    assert ether.wall_s == LIVENESS_WALL_S + num_rounds  # one timeout, then only training


@pytest.mark.parametrize("late", [0, 1, 2])
def test_return_during_round_preserves_mean(late):
    """Both ends of a link mix each other in a round, or neither does, for any order of neighbours.

    One device misses a deadline. In the next round another device is slow, so that the first one returns
    before that round ends.
    """
    experiment, weights, num_rounds = experiment_of(SYMMETRIC, devices=3), complete(3), 6
    missed = 0
    for seed in range(4):
        ether = Ether(3, seed)
        ports = [Port(ether, number) for number in range(3)]

        def program(number, ether=ether, ports=ports):
            device = Device(experiment, weights, number, ports[number])

            def train(now):
                if number == late and now == 0:
                    ports[number].stall(LIVENESS_WALL_S + 1)
                if number == (late + 1) % 3 and now == 1:
                    ports[number].stall(2)

            return lambda: device.live(range(num_rounds), before_round=train)

        pasts = ether.run({number: program(number) for number in range(3)})
        for round_ in range(num_rounds):
            for one, other in ((0, 1), (0, 2), (1, 2)):
                reasons = pasts[one].links[round_][other].missing, pasts[other].links[round_][one].missing
                assert reasons in [("", ""), ("wall", "wall")]
                missed += reasons != ("", "")
        assert drift(pasts, num_rounds) < 2e-6
    assert missed >= 4 * 2  # at least the first round of both others
