"""Gossip with bounded staleness: against a simulation, by hand, and with devices that die or leave.

A sample takes a second here, and at 1024 Hz a frame of 20 packets of 512 bits, QPSK, and a header of 480,
BPSK, takes 5 + 15/32 s. Sums of these are exact, so that simultaneous events remain simultaneous.
"""

from collections import Counter
from dataclasses import dataclass, field
from heapq import heappop, heappush

import numpy as np
import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from node.learning.training import Trained
from protocol.experiment.sections.radio import Device as Hardware
from protocol.experiment.sections.radio import Radio
from protocol.experiment.sections.runtime import Runtime
from protocol.wire.frame import FLAG_LEAVES, Kind
from protocol.wire.messages.from_coordinator import DeviceDied
from tests.support.devices import (
    LIVENESS_WALL_S,
    NUM_VALUES,
    Device,
    Past,
    Told,
    complete,
    experiment_of,
    frame_from,
    incarnation_of,
    learned,
    neighbours_of,
    path,
)
from tests.support.ether import Ether, Faulty, Gone, Port, Script
from tests.support.oracle import Oracle
from tests.support.rehearsal import experiment_of as run_of
from tests.support.rehearsal import rehearse

FRAME_S = 5 + 15 / 32
IDEAL = Radio(kind="ideal")
LINKS = Radio(symmetric=False, access="parallel", fading="none", bandwidth_hz=1024)
SLOTS = Radio(symmetric=False, tx_power_dbm=20, bandwidth_hz=1024)
NOTHING_LOST_DB = 60.0


def stale(radio, staleness_rounds, **changes):
    """Return an experiment in which a sample takes a second."""
    experiment = experiment_of(radio, staleness_rounds=staleness_rounds, **changes)
    return experiment.model_copy(update={"device": Hardware(cycles_per_sample=1e9, tx_circuit_power_w=0)})


@dataclass
class Life(Past):
    """History of a device, with lateness, reserved energy and dropped frames."""

    behind: list = field(default_factory=list)
    max_energy_j: list = field(default_factory=list)
    dropped: Counter = field(default_factory=Counter)


def live(device, computing, *, control=None):
    """Run rounds with these seconds of computing; return their history."""
    past = Life()
    for round_, seconds in enumerate(computing):
        device.learn(round_, trained=Trained(1.0, seconds, 0.5))
        past.behind.append(device.peers.inbox.is_behind(round_))
        past.max_energy_j.append(device.aggregator.max_energy_j)
        xhat, arrived = device.gossip_step(round_, 0, control=control(round_) if control else None)
        arrived.mix_(device.x, xhat)
        past.x.append(device.x.numpy().copy())
        past.links.append(device.radio.tally().link_reports())
        past.cost.append(device.radio.tally().round_cost())
        past.dropped.update(device.peers.dropped())
    return past


def live_all(experiment, weights, computing, *, seed=0, snr_db=NOTHING_LOST_DB, ports=None, control=None):
    """Run all devices; computing: seconds of each device and round."""
    ether = Ether(len(weights), seed)
    ports = ports(ether) if ports else [Port(ether, number) for number in range(len(weights))]
    experiment = experiment.model_copy(update={"rounds": len(computing[0]), "devices": len(weights)})

    def program(number):
        device = Device(experiment, weights, number, ports[number], snr_db=lambda a, b: snr_db)
        return lambda: live(device, computing[number], control=control(number) if control else None)

    pasts = ether.run({number: program(number) for number in range(len(weights))})
    return pasts, ether, ports


def staleness(past):
    return [{other: of_it.stale_rounds for other, of_it in heard.items()} for heard in past.links]


def missing(past, other):
    return [heard[other].missing for heard in past.links]


# Reference simulation: events in the order of the virtual clock


def simulate(weights, computing, staleness_rounds, *, frame_s):
    """Return x, clock and staleness of the neighbours of each device after each round."""
    num = len(weights)
    around = [neighbours_of(weights, device) for device in range(num)]
    x, rounds = [np.zeros(NUM_VALUES) for _ in range(num)], [0] * num
    boxes, through = [dict.fromkeys(around[device], -1) for device in range(num)], set()
    frames, events, pasts = {}, [], [{"x": [], "air_s": [], "stale": []} for _ in range(num)]

    def begin(device, air_s):
        round_ = rounds[device]
        if round_ < len(computing[device]):
            x[device] = x[device] + learned(device, round_)
            frames[device, round_] = x[device]
            through_s = air_s + computing[device][round_] + (frame_s if around[device] else 0)
            heappush(events, (through_s, round_, "arrives", device))

    for device in range(num):
        begin(device, 0.0)
    while events:
        air_s, round_, what, device = heappop(events)
        if what == "arrives":
            through.add(device)
            for other in around[device]:
                boxes[other][device] = round_
            for other in [device, *around[device]]:
                oldest = rounds[other] - staleness_rounds
                if other in through and all(newest >= oldest for newest in boxes[other].values()):
                    through.remove(other)
                    heappush(events, (air_s, rounds[other], "ends", other))
        else:
            known = [(other, newest) for other, newest in boxes[device].items() if newest >= 0]
            pulls = [weights[device, o] * (frames[o, newest] - x[device]) for o, newest in known]
            x[device] = x[device] + sum(pulls)
            pasts[device]["x"].append(x[device])
            pasts[device]["air_s"].append(air_s)
            pasts[device]["stale"].append({o: max(round_ - newest, 0) for o, newest in known})
            rounds[device] += 1
            begin(device, air_s)
    return pasts


@st.composite
def networks(draw):
    """Return weights of a graph, connected or not."""
    num = draw(st.integers(2, 5))
    weights = np.zeros((num, num))
    for a in range(num):
        for b in range(a):
            weights[a, b] = weights[b, a] = draw(st.sampled_from([0, 1 / num]))
    return weights + np.diag(1 - weights.sum(axis=1))


@settings(derandomize=True, deadline=None, max_examples=30)
@given(
    weights=networks(),
    speeds=st.data(),
    staleness_rounds=st.integers(1, 3),
    radio=st.sampled_from([IDEAL, LINKS, LINKS.model_copy(update={"cast": "unicast"})]),
    seed=st.integers(0, 99),
)
def test_results_match_event_simulation(weights, speeds, staleness_rounds, radio, seed):
    """The order of arrival has no influence, there are no timeouts, and staleness is bounded."""
    num_rounds = 6
    a_round = st.one_of(st.integers(0, 3), st.integers(0, 30))  # many ties, and some far slower devices
    computing = [
        speeds.draw(st.lists(a_round, min_size=num_rounds, max_size=num_rounds)) for _ in range(len(weights))
    ]
    pasts, ether, _ = live_all(stale(radio, staleness_rounds), weights, computing, seed=seed)
    frame_s = 0.0 if radio.kind == "ideal" else FRAME_S
    expected = simulate(weights, computing, staleness_rounds, frame_s=frame_s)
    assert ether.wall_s == 0
    for device, past in pasts.items():
        assert past.air_s == expected[device]["air_s"]
        ages = [{o: h.stale_rounds for o, h in heard.items() if not h.missing} for heard in past.links]
        assert ages == expected[device]["stale"]
        assert all(age <= staleness_rounds for of_all in ages for age in of_all.values())
        assert all(h.missing in ("", "air") for heard in past.links for h in heard.values())
        assert not past.dropped
        assert not any(past.behind)
        spent_j = [sum(h.tx_j + h.rx_j for h in heard.values()) for heard in past.links]
        assert all(j <= most * (1 + 1e-12) for j, most in zip(spent_j, past.max_energy_j, strict=True))
        np.testing.assert_allclose(past.x, expected[device]["x"], atol=2e-5)


@pytest.mark.parametrize("radio", [IDEAL, LINKS], ids=["ideal", "digital"])
def test_equal_speeds_match_synchronous_gossip(radio):
    in_step = experiment_of(radio)
    for seed in range(3):
        pasts, _, _ = live_all(stale(radio, 2), complete(4), [[3] * 5] * 4, seed=seed)
        usual, _, _ = live_all(in_step, complete(4), [[3] * 5] * 4, seed=seed)
        for device, past in pasts.items():
            assert np.array_equal(past.x, usual[device].x)
            assert staleness(past) == [dict.fromkeys(neighbours_of(complete(4), device), 0)] * 5


# By hand


def test_waiting_for_slow_device():
    """Device 0 is ten times as slow: its frames arrive at 10, 20, ..., and may be two rounds old."""
    computing = [[10] * 6, [1] * 6, [1] * 6]
    pasts, _, _ = live_all(stale(IDEAL, 2), complete(3), computing)
    assert pasts[0].air_s == [10, 20, 30, 40, 50, 60]  # it never waits, as the others are ahead
    for device in (1, 2):
        # Rounds 0 and 1 need no frame of it, round 2 its first, at 10, round 3 its second, at 20, ...
        assert pasts[device].air_s == [1, 2, 10, 20, 30, 40]
        assert missing(pasts[device], 0) == ["air", "air", "", "", "", ""]
        assert [ages[0] for ages in staleness(pasts[device])] == [0, 0, 2, 2, 2, 2]
    in_step, _, _ = live_all(stale(IDEAL, 0), complete(3), computing)
    assert {device: past.air_s[-1] for device, past in in_step.items()} == {0: 60, 1: 60, 2: 60}


@pytest.mark.parametrize("staleness_rounds", [0, 1, 2, 3])
def test_delay_by_hops_from_slow_device(staleness_rounds):
    """The run ends at (R + 1 - (s + 1) h) tau + (h - 1) c, h hops from the slow device."""
    slow_s, quick_s, num_rounds = 10, 1, 20
    computing = [[slow_s] * num_rounds, *[[quick_s] * num_rounds] * 4]
    pasts, _, _ = live_all(stale(IDEAL, staleness_rounds), path(5), computing)
    ends = [
        (num_rounds + 1 - (staleness_rounds + 1) * hops) * slow_s + (hops - 1) * quick_s
        for hops in range(1, 5)
    ]
    assert [past.air_s[-1] for past in pasts.values()] == [num_rounds * slow_s, *ends]


def test_frame_is_mixed_until_replaced():
    """Device 1 sends at 4 and 8; device 0 mixes its first frame at 5, 6 and 7, but receives it once."""
    pasts, _, _ = live_all(stale(IDEAL, 3), complete(2), [[5, 1, 1, 1], [4] * 4])
    assert [ages[1] for ages in staleness(pasts[0])] == [0, 1, 2, 2]
    assert [heard[1].attempts for heard in pasts[0].links] == [1, 0, 0, 1]
    x, first, second = np.zeros(NUM_VALUES), learned(1, 0), learned(1, 0) + learned(1, 1)
    assert pasts[1].air_s == [4, 8, 12, 16]
    for round_, theirs in enumerate([first, first, first, None]):
        x = x + learned(0, round_)
        if theirs is None:  # at 8 its second frame, before which it had received none of device 0
            theirs = second
        x = (x + theirs) / 2
        np.testing.assert_allclose(pasts[0].x[round_], x, atol=1e-6)


def test_frames_received_while_waiting():
    """Device 1 waits from 2 to 9 for the first frame of device 0, and then has one of device 2 sent at 8."""
    pasts, _, _ = live_all(stale(IDEAL, 1), path(3), [[9, 9, 9], [1, 1, 1], [4, 4, 4]])
    assert pasts[1].air_s == [1, 9, 18]
    assert staleness(pasts[1]) == [{0: 0, 2: 0}, {0: 1, 2: 0}, {0: 1, 2: 0}]
    x = (learned(1, 0) + learned(1, 1)) * (1 / 3)
    x = x + learned(0, 0) / 3 + pasts[2].x[0] / 3 + learned(2, 1) / 3
    np.testing.assert_allclose(pasts[1].x[1], x, atol=1e-6)


def test_frame_counts_after_its_last_bit():
    """Device 1 finishes half a second before device 0, whose frame it mixes only in its next round."""
    other = stale(LINKS, 3).model_copy(update={"device": Hardware(cycles_per_sample=(1.5e9, 1e9))})
    pasts, _, _ = live_all(other, complete(2), [[1, 1], [1, 1]])
    assert pasts[0].air_s == [1.5 + FRAME_S, 2 * (1.5 + FRAME_S)]
    assert pasts[1].air_s == [1 + FRAME_S, 2 * (1 + FRAME_S)]
    assert missing(pasts[0], 1) == ["", ""]
    assert missing(pasts[1], 0) == ["air", ""]


def test_energy_of_waiting_device():
    pasts, _, _ = live_all(stale(LINKS, 1), complete(2), [[20] * 5, [1] * 5])
    for device, past in pasts.items():
        assert sum(spent.idle_j for spent in past.cost) == pytest.approx(0.01 * past.air_s[-1])
        heard = [h[1 - device] for h in past.links]
        assert sum(h.rx_air_s for h in heard) == pytest.approx(FRAME_S * sum(h.attempts for h in heard))
        assert sum(h.tx_air_s for h in heard) == pytest.approx(FRAME_S * 5)
        assert all(h.tx_j == pytest.approx(0.01 * h.tx_air_s) for h in heard)  # 10 dBm
    assert [h[0].attempts for h in pasts[1].links] == [0, 1, 1, 1, 1]
    assert [h[1].attempts for h in pasts[0].links] == [2, 1, 1, 1, 0]


# The channel


IN_TURNS = SLOTS.model_copy(update={"cast": "unicast", "coherence_packets": 3})


@pytest.mark.parametrize(
    ("codec", "radio"),
    [("float32", SLOTS), ("float16", SLOTS), ("int8", SLOTS), ("float32", IN_TURNS)],
)
def test_channel_belongs_to_round_of_sender(codec, radio):
    """A lossy link delivers the same packets of a frame as in synchronous gossip."""
    experiment = stale(radio, 2, codec=codec)
    weights = complete(3)
    oracle = Oracle(experiment_of(radio, codec=codec), weights, snr_db=lambda a, b: 14.0)
    computing = [[60] * 5, [1] * 5, [1] * 5]
    pasts, _, _ = live_all(experiment, weights, computing, snr_db=14.0)
    again, _, _ = live_all(experiment, weights, computing, snr_db=14.0, seed=5)
    lost = 0
    for device, past in pasts.items():
        assert np.array_equal(past.x, again[device].x)
        for other in neighbours_of(weights, device):
            heard = 0
            for of_it in (h[other] for h in past.links):
                rounds = range(heard, heard + of_it.attempts)
                came = [oracle.delivered(round_, other)[device] for round_ in rounds]
                heard += of_it.attempts
                assert of_it.packets_lost == of_it.packets_corrupted == sum(c.packets_corrupted for c in came)
                assert of_it.bit_errors == sum(c.bit_errors for c in came)
                lost += of_it.packets_lost
    assert lost


def test_lost_packets_of_repeated_frame():
    """In place of missing packets the receiver keeps its own values, in every round."""
    experiment, weights = stale(SLOTS, 3), complete(2)
    oracle = Oracle(experiment_of(SLOTS, devices=2), weights, snr_db=lambda a, b: 11.5)
    pasts, _, _ = live_all(experiment, weights, [[100] * 4, [10] * 4], snr_db=11.5)
    got = np.repeat(oracle.delivered(0, 0)[1].got, 15)
    assert 0 < np.count_nonzero(got) < NUM_VALUES
    assert missing(pasts[1], 0)[:3] == ["air"] * 3
    own = pasts[1].x[2] + learned(1, 3)
    np.testing.assert_allclose(pasts[1].x[3], np.where(got, (own + learned(0, 0)) / 2, own), atol=1e-6)


def test_wall_clock_waits_for_old_frames_only():
    experiment = stale(IDEAL, 2)
    experiment = experiment.model_copy(
        update={"runtime": experiment.runtime.model_copy(update={"clock": "wall"})}
    )
    ages = set()
    for seed in range(8):
        pasts, ether, _ = live_all(experiment, complete(3), [[1] * 9] * 3, seed=seed)
        assert ether.wall_s == 0
        for past in pasts.values():
            assert past.air_s == [0] * 9
            ages |= {age for of_all in staleness(past) for age in of_all.values()}
    assert ages == {0, 1, 2}


def test_paced_clock_is_announced_in_advance():
    """Otherwise neighbours would miss their own deadlines while they wait for the next frame."""
    experiment = stale(LINKS, 1)
    paced = experiment.model_copy(update={"runtime": Runtime(clock="paced", time_scale=1e-9)})
    for one, announced in ((experiment, []), (paced, [(Kind.ROUND_PASSED, 0, 7.0)])):
        script = Script(frame_from(experiment, 1, air_s=50.0))
        device = Device(one, complete(2), 0, script)
        device.exchange(0, trained=Trained(1.0, 7, 0.5))
        kinds = [header.kind for _, header, _ in script.said]
        before = script.said[: kinds.index(Kind.PARAMETERS)]
        assert [(header.kind, header.round, header.air_s) for _, header, _ in before] == announced


# Devices that die, hang or leave


def test_last_frame_of_dead_device():
    """Device 2 dies before its third round; the others learn of it before their fourth."""
    weights, num_rounds = complete(3), 7

    def lets_through(to, header):
        if header.round == 2 and header.kind is Kind.PARAMETERS:
            raise Gone
        return True

    def ports(ether):
        return [Port(ether, 0), Port(ether, 1), Faulty(ether, 2, lets_through)]

    def control(number):
        died = DeviceDied(device=2, incarnation=incarnation_of(2))
        return lambda round_: Told(died) if round_ == 3 and number != 2 else Told()

    pasts, _, _ = live_all(stale(IDEAL, 2), weights, [[1] * num_rounds] * 3, ports=ports, control=control)
    for device in (0, 1):
        assert missing(pasts[device], 2) == ["", "", "", "", "dead", "dead", "dead"]
        assert [ages[2] for ages in staleness(pasts[device])] == [0, 0, 1, 2, 0, 0, 0]
        assert [heard[2].packets_sent for heard in pasts[device].links][4:] == [0, 0, 0]
        assert missing(pasts[device], 1 - device) == [""] * num_rounds
        assert pasts[device].air_s == list(range(1, num_rounds + 1))


def test_hung_device_costs_one_deadline():
    """Device 1 hangs in its third round until device 0 continues without it, and then returns."""
    experiment, weights = stale(IDEAL, 1), complete(2)

    def control(number):
        return lambda round_: Held(ports[1]) if (number, round_) == (1, 2) else Told()

    ports = []

    def open_ports(ether):
        ports.extend(Port(ether, number) for number in range(2))
        return ports

    pasts, ether, _ = live_all(experiment, weights, [[1] * 12] * 2, ports=open_ports, control=control)
    assert "wall" in missing(pasts[0], 1)
    assert any(pasts[1].behind)
    assert ether.wall_s == pytest.approx(LIVENESS_WALL_S + 1)
    assert len(pasts[0].x) == len(pasts[1].x) == 12


class Held(Told):
    """A control plane that blocks the device for longer than others wait."""

    def __init__(self, port):
        super().__init__()
        self._port = port

    def news(self):
        if self._port:
            self._port, port = None, self._port
            port.stall(LIVENESS_WALL_S + 1)
        return []


def test_leave_flag_in_last_round():
    """Parameters carry the flag, but not the clock messages of a device that still waits."""
    experiment = stale(LINKS, 1)
    script = Script(*(frame_from(experiment, 1, round_=r, air_s=50.0 * r) for r in range(4)))
    device = Device(experiment, complete(2), 0, script, snr_db=lambda a, b: NOTHING_LOST_DB)
    for round_ in range(3):
        device.peers.leaves = round_ == 2
        device.exchange(round_)
    *_, (_, last, _), (_, waiting, _) = script.said
    assert (last.kind, bool(last.flags & FLAG_LEAVES)) == (Kind.PARAMETERS, True)
    assert (waiting.kind, bool(waiting.flags & FLAG_LEAVES)) == (Kind.ROUND_PASSED, False)
    assert (waiting.round, waiting.air_s) == (3, 50 + FRAME_S)  # when the frame of round 1 had arrived


# Whole runs: devices that leave, and budgets

RUN = {
    "rounds": 8,
    "radio": {"symmetric": False, "access": "parallel"},
    "graph": {"kind": "complete"},
    "aggregation": {"staleness_rounds": 2},
    "device": {"cpu_hz": [1e9, 2.5e8, 1e9, 5e8], "idle_power_w": 0.0},
}


def test_leaving_is_reproducible():
    chosen = RUN | {"device": RUN["device"] | {"switched_capacitance": 0.0}}  # only the radio costs energy
    free = rehearse(run_of(**chosen))
    poor = run_of(**chosen, budget={"joules": [9, 9, 1.5 * free.joules(2), 9]})
    runs = [rehearse(poor, seed=seed) for seed in range(4)]
    for it in runs:
        assert 2 < it.rounds(2) < 8
        assert "J are left" in it.done[2].why_early
        assert [it.rounds(device) for device in (0, 1, 3)] == [8, 8, 8]
        assert it.wall_s == free.wall_s
        for device in (0, 1, 3):
            heard = [report.links[2] for report in it.reports[device]]
            assert {h.missing for h in heard} <= {"", "air", "dead"}
            assert all(h.stale_rounds <= 2 for h in heard)
            gone = [h.missing == "dead" for h in heard]
            assert gone == sorted(gone)  # permanently
            assert not any(h.packets_sent for h, dead in zip(heard[1:], gone, strict=False) if dead)
        assert any(report.links[2].missing == "dead" for report in it.reports[0])
        assert simulated(it) == simulated(runs[0])
        assert all((it.parameters[name] == runs[0].parameters[name]).all() for name in it.parameters)


def simulated(it):
    """Return the reports without bytes: the number of clock messages depends on the host."""
    return {
        device: [report.model_copy(update={"bytes_sent": 0}) for report in reports]
        for device, reports in it.ledgers().items()
    }


SHARES = st.lists(st.floats(0.15, 1.2), min_size=4, max_size=4)


@settings(derandomize=True, deadline=None, max_examples=6)
@given(
    shares=SHARES,
    of=st.sampled_from(["joules", "seconds"]),
    radio=st.fixed_dictionaries(
        {
            "cast": st.sampled_from(["broadcast", "unicast"]),
            "access": st.sampled_from(["tdma", "parallel"]),
            "symmetric": st.just(False),
        }
    ),
    idle_power_w=st.sampled_from([0.0, 0.1]),
    kind=st.sampled_from(["ring", "complete", "star"]),
)
@example(  # device 1 spends its budget in the last round, ahead of its neighbours
    shares=[1.0, 0.2421875, 1.0, 1.0], of="seconds", radio={"symmetric": False}, idle_power_w=0.0, kind="ring"
)
def test_budgets_without_timeouts(shares, of, radio, idle_power_w, kind):
    chosen = RUN | {
        "radio": radio,
        "graph": {"kind": kind},
        "device": RUN["device"] | {"idle_power_w": idle_power_w},
    }
    free = rehearse(run_of(**chosen))
    most = max(map(free.joules if of == "joules" else free.air_s, range(4)))
    budget = [share * most for share in shares]
    runs = [rehearse(run_of(**chosen, budget={of: budget}), seed=seed) for seed in range(2)]
    for it in runs:
        assert it.wall_s <= free.wall_s + 1  # the wait for the coordinator
        for device in range(4):
            spent = it.joules(device) if of == "joules" else it.air_s(device)
            assert spent <= budget[device] * (1 + 1e-9)
    assert simulated(runs[0]) == simulated(runs[1])
