"""Simulated time and energy of an exchange, by hand, and the deadline in airtime.

300 float32 numbers in packets of 64 bytes are 20 full packets of 512 bits. At 1 MHz, QPSK carries 2 Mbit/s
and BPSK, which carries headers of 60 bytes and bitmaps of 20 bits, 1 Mbit/s.
"""

from math import fsum

import numpy as np
import pytest

from coordinator.results.history.energy_totals import by_device, by_link
from node.learning.training import Trained
from protocol.experiment.sections.radio import Radio
from protocol.link.channel import frame_layout
from protocol.wire.frame import Kind
from tests.support.builders import make_report, make_totals
from tests.support.devices import (
    NUM_VALUES,
    Device,
    ack_from,
    complete,
    experiment_of,
    frame_from,
    learned,
    live_together,
    neighbours_of,
    path,
)
from tests.support.ether import Ether, Port, Script
from tests.support.oracle import Oracle

PACKET_S = 512 / 2e6
HEADER_S = 480 / 1e6
BITMAP_S = 20 / 1e6
FRAME_S = 20 * PACKET_S + HEADER_S
ACK_S = HEADER_S + BITMAP_S
TX_W, RX_W, IDLE_W = 0.1, 0.05, 0.01
"""20 dBm, and the default power draws."""
NUM_PACKETS = 20

SYMMETRIC = Radio(fading="none", tx_power_dbm=20)
PARALLEL = SYMMETRIC.model_copy(update={"access": "parallel"})
ONE_SIDED = PARALLEL.model_copy(update={"symmetric": False})
ARQ = SYMMETRIC.model_copy(update={"arq": "selective_repeat"})
FEW_LOST_DB = 11.5
"""SNR at which one QPSK packet of 512 bits in twelve is lost."""


def retransmission_s(num_packets):
    """Return the airtime of a retransmission: header, bitmap of its packets, packets."""
    return HEADER_S + BITMAP_S + num_packets * PACKET_S


def few_lost(a, b):
    return FEW_LOST_DB


def round_in_which(condition, experiment, weights):
    """Return the first round whose packet losses meet a condition, and its oracle."""
    oracle = Oracle(experiment, weights, snr_db=few_lost)
    for round_ in range(500):
        if condition(lambda a, b, round_=round_: oracle.delivered(round_, a)[b]):
            return round_, oracle
    return pytest.fail("the air never does that")


def one_round(experiment, weights, round_, *, trained=None):
    """Run one round on all devices; return their results and the frames that each sent."""
    ether = Ether(len(weights))
    ports = [Port(ether, number) for number in range(len(weights))]

    def program(number):
        device = Device(experiment, weights, number, ports[number], snr_db=few_lost)
        return lambda: device.live([round_], trained=(trained or {}).get(number))

    pasts = ether.run({number: program(number) for number in range(len(weights))})
    assert ether.wall_s == 0
    return pasts, [port.said for port in ports]


def starts(frames, kind=Kind.PARAMETERS):
    """Return (receiver, attempt, start time) of every frame of a kind."""
    return [(to, header.attempt, header.air_s) for to, header, _ in frames if header.kind is kind]


def at(*moments):
    """Compare times to within rounding."""
    return [(to, attempt, pytest.approx(air_s, rel=1e-9, abs=1e-15)) for to, attempt, air_s in moments]


def spent_on(report):
    return (report.tx_air_s, report.rx_air_s, report.tx_j, report.rx_j)


def by_hand(tx_air_s, rx_air_s):
    return pytest.approx((tx_air_s, rx_air_s, TX_W * tx_air_s, RX_W * rx_air_s), rel=1e-9)


def one_retransmission_to_the_second(frame):
    """Device 0 needs two attempts to reach device 1, which needs one."""
    return len(frame(0, 1).sent) == 2 and len(frame(1, 0).sent) == 1


def test_retransmission_in_slots():
    """A superframe has two data slots, for a frame and a bitmap, then two slots for acknowledgements."""
    experiment, weights = experiment_of(ARQ, devices=2), complete(2)
    round_, oracle = round_in_which(one_retransmission_to_the_second, experiment, weights)
    again_s = retransmission_s(oracle.delivered(round_, 0)[1].packets_resent)
    pasts, sent = one_round(experiment, weights, round_)
    slot_s = FRAME_S + BITMAP_S
    superframe_s = 2 * slot_s + 2 * ACK_S
    assert starts(sent[0]) == at((1, 0, 0), (1, 1, superframe_s))
    assert starts(sent[1]) == at((0, 0, slot_s))
    assert starts(sent[0], Kind.ACK) == at((1, 0, 2 * slot_s))
    last_ack_s = superframe_s + 2 * slot_s + ACK_S
    assert starts(sent[1], Kind.ACK) == at((0, 0, 2 * slot_s + ACK_S), (0, 1, last_ack_s))
    assert spent_on(pasts[0].links[0][1]) == by_hand(FRAME_S + again_s + ACK_S, FRAME_S + 2 * ACK_S)
    assert spent_on(pasts[1].links[0][0]) == by_hand(FRAME_S + 2 * ACK_S, FRAME_S + again_s + ACK_S)
    for past, waited_s in ((pasts[0], 0), (pasts[1], slot_s)):
        (spent,) = past.cost
        assert spent.air_s == pytest.approx(last_ack_s + ACK_S)
        assert spent.slot_wait_air_s == pytest.approx(waited_s, abs=1e-12)
        assert spent.idle_j == pytest.approx(IDLE_W * spent.air_s)
        assert (spent.compute_air_s, spent.compute_j) == (0, 0)


def test_retransmission_on_parallel_links():
    """Both frames at once, then both acknowledgements, the retransmission, and its acknowledgement."""
    radio = ARQ.model_copy(update={"access": "parallel"})
    experiment, weights = experiment_of(radio, devices=2), complete(2)
    round_, oracle = round_in_which(one_retransmission_to_the_second, experiment, weights)
    again_s = retransmission_s(oracle.delivered(round_, 0)[1].packets_resent)
    pasts, sent = one_round(experiment, weights, round_)
    assert starts(sent[0]) == at((1, 0, 0), (1, 1, FRAME_S + ACK_S))
    assert starts(sent[1]) == at((0, 0, 0))
    assert starts(sent[0], Kind.ACK) == at((1, 0, FRAME_S))
    repeated_s = FRAME_S + ACK_S + again_s
    assert starts(sent[1], Kind.ACK) == at((0, 0, FRAME_S), (0, 1, repeated_s))
    assert spent_on(pasts[0].links[0][1]) == by_hand(FRAME_S + again_s + ACK_S, FRAME_S + 2 * ACK_S)
    for past in pasts.values():
        assert past.air_s == [pytest.approx(repeated_s + ACK_S)]
        assert past.cost[0].slot_wait_air_s == 0


MIDDLE_RETRANSMITS = {
    "for one": lambda frame: (
        (len(frame(1, 0).sent), len(frame(1, 2).sent)) == (1, 2)
        and len(frame(0, 1).sent) == len(frame(2, 1).sent) == 1
    ),
    "for both": lambda frame: (
        (len(frame(1, 0).sent), len(frame(1, 2).sent)) == (2, 2)
        and len(frame(0, 1).sent) == len(frame(2, 1).sent) == 1
    ),
}


@pytest.mark.parametrize("case", MIDDLE_RETRANSMITS)
def test_retransmission_by_middle_of_three(case):
    """Three slots, with two turns for acknowledgements each. Receivers share the cost of a broadcast."""
    experiment, weights = experiment_of(ARQ, devices=3), path(3)
    round_, oracle = round_in_which(MIDDLE_RETRANSMITS[case], experiment, weights)
    again_s = retransmission_s(oracle.delivered(round_, 1)[2].packets_resent)
    pasts, sent = one_round(experiment, weights, round_)
    slot_s = FRAME_S + BITMAP_S
    data_s = 3 * slot_s
    superframe_s = data_s + 3 * 2 * ACK_S
    both = case == "for both"
    receivers = (0, 2) if both else (2,)
    assert starts(sent[0]) == at((1, 0, 0))
    again = [(to, 1, superframe_s + slot_s) for to in receivers]
    assert starts(sent[1]) == at((0, 0, slot_s), (2, 0, slot_s), *again)
    assert starts(sent[2]) == at((1, 0, 2 * slot_s))
    ack_s = {0: data_s, 1: data_s + 2 * ACK_S, 2: data_s + 4 * ACK_S}
    assert sorted(starts(sent[1], Kind.ACK)) == at((0, 0, ack_s[1]), (2, 0, ack_s[1] + ACK_S))
    assert starts(sent[2], Kind.ACK) == at((1, 0, ack_s[2]), (1, 1, superframe_s + ack_s[2]))
    shared_s = again_s / len(receivers)
    for end in (0, 2):
        extra = int(end in receivers)
        assert spent_on(pasts[1].links[0][end]) == by_hand(
            FRAME_S / 2 + ACK_S + extra * shared_s, FRAME_S + (1 + extra) * ACK_S
        )
        assert spent_on(pasts[end].links[0][1]) == by_hand(
            FRAME_S + (1 + extra) * ACK_S, FRAME_S + extra * again_s + ACK_S
        )
    # Device 0 is done when it has received its acknowledgement, or has sent its second one.
    done_s = {0: superframe_s + ack_s[0] + ACK_S if both else ack_s[1] + ACK_S}
    done_s |= dict.fromkeys((1, 2), superframe_s + ack_s[2] + ACK_S)
    for device, past in pasts.items():
        assert past.air_s == [pytest.approx(done_s[device])]
    # Device 1 waits for its slot, and for its next one after the last acknowledgement has arrived.
    ready_s = ack_s[2] + ACK_S
    waits_s = {0: 0, 1: slot_s + superframe_s + slot_s - ready_s, 2: 2 * slot_s}
    for device, past in pasts.items():
        assert past.cost[0].slot_wait_air_s == pytest.approx(waits_s[device], abs=1e-12)


@pytest.mark.parametrize("cast", ["broadcast", "unicast"])
@pytest.mark.parametrize("access", ["tdma", "parallel"])
def test_energy_matches_airtime(access, cast):
    """Every transmission costs its sender once and each receiver once."""
    radio = ARQ.model_copy(update={"access": access, "cast": cast})
    experiment, weights, num_rounds = experiment_of(radio, devices=4), path(4), 5
    oracle = Oracle(experiment, weights, snr_db=few_lost)
    pasts = live_together(Ether(4), experiment, weights, num_rounds, snr_db=few_lost)
    tx_s, rx_s, num_retransmissions = [], [], 0
    for sender in range(4):
        receivers = neighbours_of(weights, sender)
        for round_ in range(num_rounds):
            delivered = oracle.delivered(round_, sender)
            received_s = {
                receiver: [FRAME_S, *(retransmission_s(len(packets)) for packets in link.sent[1:])]
                for receiver, link in delivered.items()
            }
            num_retransmissions += sum(len(link.sent) - 1 for link in delivered.values())
            for receiver in receivers:
                acks_s = [ACK_S] * len(received_s[receiver])
                tx_s += acks_s
                rx_s += received_s[receiver] + acks_s
            # The receiver that needs most attempts determines the retransmissions of a broadcast.
            sent_s = received_s.values() if cast == "unicast" else [max(received_s.values(), key=len)]
            tx_s += [airtime_s for link in sent_s for airtime_s in link]
    assert num_retransmissions > 10
    reports = [
        make_report(device, round_, links=past.links[round_], cost=past.cost[round_])
        for device, past in pasts.items()
        for round_ in range(num_rounds)
    ]
    totals = make_totals(reports, 4)
    devices, links = by_device(totals), by_link(totals)
    assert fsum(joules.tx for joules in devices) == pytest.approx(TX_W * fsum(tx_s), rel=1e-9)
    assert fsum(joules.rx for joules in devices) == pytest.approx(RX_W * fsum(rx_s), rel=1e-9)
    assert fsum(links.values()) == pytest.approx(TX_W * fsum(tx_s) + RX_W * fsum(rx_s), rel=1e-9)
    assert list(links) == [(0, 1), (1, 2), (2, 3)]
    idle_j = IDLE_W * fsum(past.air_s[-1] for past in pasts.values())
    assert fsum(joules.idle for joules in devices) == pytest.approx(idle_j, rel=1e-9)


@pytest.mark.parametrize("cast", ["broadcast", "unicast"])
def test_time_shares_in_slots(cast):
    """Computing, sending and waiting for a slot do not overlap."""
    radio = ARQ.model_copy(update={"cast": cast})
    experiment, weights = experiment_of(radio, devices=5), complete(5)
    for past in live_together(Ether(5), experiment, weights, 3, snr_db=few_lost).values():
        for round_, spent in enumerate(past.cost):
            sent_s = fsum(report.tx_air_s for report in past.links[round_].values())
            began_s = past.air_s[round_ - 1] if round_ else 0.0
            assert spent.compute_air_s + spent.slot_wait_air_s + sent_s <= spent.air_s - began_s + 1e-12


def test_start_times_of_unicast_frames():
    """One after the other in slots, which have a turn for each neighbour; at once on parallel links."""
    for access in ("tdma", "parallel"):
        radio = SYMMETRIC.model_copy(update={"access": access, "cast": "unicast"})
        experiment, weights = experiment_of(radio, devices=3), path(3)
        _, sent = one_round(experiment, weights, 0)
        slots = [at((1, 0, 0)), at((0, 0, 2 * FRAME_S), (2, 0, 3 * FRAME_S)), at((1, 0, 4 * FRAME_S))]
        at_once = [at((1, 0, 0)), at((0, 0, 0), (2, 0, 0)), at((1, 0, 0))]
        assert [starts(frames) for frames in sent] == (slots if access == "tdma" else at_once)


@pytest.mark.parametrize(("cast", "num_frames"), [("broadcast", 4), ("unicast", 12)])
def test_shared_band_is_fully_used(cast, num_frames):
    """Four devices send all frames at once, then all twelve acknowledgements; symbols per second are Hz."""
    radio = PARALLEL.model_copy(update={"shared_bandwidth": True, "cast": cast})
    pasts, sent = one_round(experiment_of(radio), complete(4), 0)
    [acks_s] = {header.air_s for frames in sent for _, header, _ in frames if header.kind is Kind.ACK}
    [end_s] = {past.air_s[0] for past in pasts.values()}
    assert num_frames * (480 + NUM_PACKETS * 512 / 2) / acks_s == pytest.approx(1e6)
    assert 12 * (480 + NUM_PACKETS) / (end_s - acks_s) == pytest.approx(1e6)


def test_compute_time_and_energy():
    """32 samples of 2 million cycles at 1 GHz take 64 ms; 1e-28 f^2 joules per cycle are 6.4 mJ."""
    experiment, weights = experiment_of(ONE_SIDED, devices=2), complete(2)
    pasts, sent = one_round(experiment, weights, 0, trained={0: Trained(1.0, 32, 0.5)})
    assert starts(sent[0]) == at((1, 0, 0.064))
    assert starts(sent[1]) == at((0, 0, 0))
    assert pasts[0].air_s == pasts[1].air_s == [pytest.approx(0.064 + FRAME_S)]
    assert pasts[0].cost[0].compute_air_s == pytest.approx(0.064)
    assert pasts[0].cost[0].compute_j == pytest.approx(6.4e-3)
    assert (pasts[1].cost[0].compute_air_s, pasts[1].cost[0].compute_j) == (0, 0)


@pytest.mark.parametrize("radio", [Radio(kind="ideal"), SYMMETRIC, ONE_SIDED], ids=["ideal", "slots", "own"])
def test_clock_over_rounds(radio):
    experiment, weights = experiment_of(radio, devices=2), complete(2)
    pasts = live_together(Ether(2), experiment, weights, 3, snr_db=lambda a, b: 30.0)
    round_s = {"ideal": 0.0, "digital": 2 * (FRAME_S + ACK_S) if radio.symmetric else FRAME_S}[radio.kind]
    for past in pasts.values():
        assert past.air_s == pytest.approx([round_s, 2 * round_s, 3 * round_s], abs=1e-15)


# The deadline in simulated time

DEADLINES = pytest.mark.parametrize("radio", [PARALLEL, ONE_SIDED], ids=["symmetric", "one-sided"])


@DEADLINES
def test_deadline_below_airtime(radio):
    """All frames are late, in every run alike and without a wait in wall time.

    A round then ends after the device's own frame and its acknowledgements, if there are any.
    """
    experiment = experiment_of(radio, deadline_air_s=0.99 * FRAME_S)
    round_s = FRAME_S + (ACK_S if radio.symmetric else 0.0)
    lives = []
    for seed in range(3):
        ether = Ether(4, seed)
        lives.append(live_together(ether, experiment, complete(4), num_rounds=3))
        assert ether.wall_s == 0
    for pasts in lives:
        for device, past in pasts.items():
            assert np.array_equal(past.x[2], learned(device, 0) + learned(device, 1) + learned(device, 2))
            assert all(
                (report.missing, report.packets_lost) == ("air", NUM_PACKETS)
                for reports in past.links
                for report in reports.values()
            )
            assert past.links == lives[0][device].links
            assert past.air_s == pytest.approx([round_s, 2 * round_s, 3 * round_s])


@DEADLINES
def test_deadline_above_airtime(radio):
    experiment = experiment_of(radio, deadline_air_s=1.01 * FRAME_S)
    unlimited = live_together(Ether(4), experiment_of(radio), complete(4), num_rounds=3)
    for device, past in live_together(Ether(4), experiment, complete(4), num_rounds=3).items():
        assert np.array_equal(past.x, unlimited[device].x)
        assert past.links == unlimited[device].links


@DEADLINES
@pytest.mark.parametrize(
    ("began_s", "deadline_air_s", "missing", "clock_s"),
    [
        (0.0, np.inf, "", 1.0),
        (0.5, np.inf, "", 1.5),
        (0.5, 1.6, "", 1.5),
        (0.5, 1.4, "air", 1.4),
        (9.0, 1.4, "air", 1.4),
        (9.0, 0.1, "air", 1.0),
    ],
)
def test_clock_waits_for_frame_or_deadline(radio, began_s, deadline_air_s, missing, clock_s):
    """In units of a frame's airtime: the neighbour's frame starts at `began_s` and takes 1.

    The acknowledgement of a frame in time adds to the clock, the refusal of a late one does not.
    """
    experiment = experiment_of(radio, deadline_air_s=deadline_air_s * FRAME_S)
    frame = frame_from(experiment, 1, air_s=began_s * FRAME_S)
    ack = [ack_from(experiment, 1, air_s=0.0)] if radio.symmetric else []
    device = Device(experiment, complete(2), 0, Script(frame, *ack))
    device.exchange(0)
    assert device.radio.tally().link_reports()[1].missing == missing
    acknowledged_s = ACK_S if radio.symmetric and not missing else 0.0
    assert device.radio.meter.air_s == pytest.approx(clock_s * FRAME_S + acknowledged_s)


def test_late_frame_is_acknowledged_as_lost():
    """Otherwise its sender would count packets that this device does not."""
    experiment = experiment_of(PARALLEL, deadline_air_s=1.4 * FRAME_S)
    late = frame_from(experiment, 1, air_s=0.5 * FRAME_S)
    script = Script(late, ack_from(experiment, 1))
    _, arrived = Device(experiment, complete(2), 0, script).exchange(0)
    (_, _, parameters), (_, _, bitmap) = script.said
    assert len(parameters) == frame_layout(experiment, NUM_VALUES).payload_bytes
    assert not bitmap.any()
    assert not arrived.m.any()


def test_late_retransmission():
    """The deadline falls into the retransmission: both ends leave out its packets, and no others."""
    radio = ARQ.model_copy(update={"access": "parallel"})
    unlimited = experiment_of(radio, devices=2)
    round_, oracle = round_in_which(one_retransmission_to_the_second, unlimited, complete(2))
    missing = oracle.delivered(round_, 0)[1].sent[1]
    deadline_s = FRAME_S + ACK_S + 0.5 * retransmission_s(len(missing))
    experiment = experiment_of(radio, devices=2, deadline_air_s=deadline_s)
    pasts, sent = one_round(experiment, complete(2), round_)
    for device in range(2):
        report = pasts[device].links[0][1 - device]
        assert (report.missing, report.packets_lost) == ("", len(missing))
    assert pasts[1].links[0][0].attempts == 2
    assert [bool(header.flags & 2) for _, header, _ in sent[1] if header.kind is Kind.ACK] == [False, True]
    xs = [learned(device, round_) for device in range(2)]
    mixed = np.mean(xs, axis=0)
    counts = np.repeat(~np.isin(np.arange(NUM_PACKETS), missing), 15)
    for device in range(2):
        np.testing.assert_allclose(pasts[device].x[0], np.where(counts, mixed, xs[device]), atol=1e-6)
    assert pasts[1].air_s == [pytest.approx(deadline_s)]
    # The sender's round lasts until it learns that it was late.
    assert pasts[0].air_s == [pytest.approx(FRAME_S + ACK_S + retransmission_s(len(missing)) + ACK_S)]


def test_straggler():
    """A device computes for 64 s; the others wait for it until the deadline of 1 s."""
    experiment, weights = experiment_of(PARALLEL, devices=3, deadline_air_s=1.0), complete(3)
    pasts, _ = one_round(experiment, weights, 0, trained={2: Trained(1.0, 32_000, 0.5)})
    assert [pasts[device].links[0][2].missing for device in range(2)] == ["air", "air"]
    assert [pasts[device].air_s[0] for device in range(2)] == pytest.approx([1.0, 1.0])
    assert pasts[2].air_s[0] == pytest.approx(64 + FRAME_S + ACK_S)  # it learns that it was late


def test_no_simulated_time_with_wall_clock():
    experiment = experiment_of(ONE_SIDED, devices=2)
    experiment = experiment.model_copy(
        update={"runtime": experiment.runtime.model_copy(update={"clock": "wall"})}
    )
    device = Device(experiment, complete(2), 0, Script(frame_from(experiment, 1, air_s=5.0)))
    device.exchange(0, trained=Trained(1.0, 32, 0.5))
    assert device.radio.meter.air_s == 0
    assert device.radio.tally().round_cost().compute_air_s == device.radio.tally().round_cost().idle_j == 0
