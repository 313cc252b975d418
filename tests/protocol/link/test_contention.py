"""Random access against closed forms, and whole runs with it against their plans."""

from itertools import permutations
from math import ceil

import numpy as np
import pytest
from pydantic import ValidationError

from coordinator.network.network import lay_out
from coordinator.schedule.epochs import plan_gossip
from coordinator.schedule.pricing.cost_from_snr import CostInputs
from hearsay.planning.work import plan_work
from protocol.experiment.files.overrides import with_overrides
from protocol.experiment.sections.radio import Radio
from protocol.link.access.backoff import Station, contend
from protocol.link.access.contention import Attempt, Medium, rules_of
from protocol.link.access.medium_access import plan_access
from protocol.link.channel import frame_layout
from tests.support.rehearsal import NUM_VALUES, experiment_of, rehearse

BIANCHI_MBPS = {
    (2072e-6, 60e-6): {5: 4.7087, 10: 4.3453, 20: 3.9899, 50: 3.5071},
    (248e-6, 44e-6): {5: 29.8324, 10: 28.1519, 20: 26.2925, 50: 23.5618},
}
"""Saturation throughput of 802.11a with 1,500 bytes at 6 and 54 Mbit/s, as ns-3 tabulates it; by airtime of a
packet and of its ACK, and by the number of stations."""
NOISELESS = {"snr": "given", "snr_db": 60, "fading": "none", "bandwidth_hz": 1e5}


def confirmed_per_s(radio, packet_s, num_stations, num_packets, send_probability=1.0):
    """Return the throughput of stations that all hear each other, until the first has no more packets."""
    stations = [
        Station(tuple({*range(num_stations)} - {k}), ((k + 1) % num_stations,), 0, send_probability)
        for k in range(num_stations)
    ]
    sent = contend(stations, rules_of(radio, packet_s), num_packets // num_stations, np.random.default_rng(1))
    until_ns = min(one.ends_ns[-1] for one in sent)
    return sum(one.confirmed[one.ends_ns <= until_ns].sum() for one in sent) / until_ns * 1e9


@pytest.mark.parametrize("num_stations", [5, 10, 20, 50])
@pytest.mark.parametrize(("packet_s", "ack_s"), BIANCHI_MBPS)
def test_csma_has_bianchis_throughput(packet_s, ack_s, num_stations):
    radio = Radio(access="csma", cast="unicast", contention={"ack_s": ack_s})
    mbps = confirmed_per_s(radio, packet_s, num_stations, 4000) * 1500 * 8 / 1e6
    assert mbps == pytest.approx(BIANCHI_MBPS[packet_s, ack_s][num_stations], rel=0.05)


@pytest.mark.parametrize(("n", "p"), [(2, 0.5), (10, 0.1), (10, 0.02), (10, 0.25)])
def test_aloha_has_its_closed_form(n, p):
    """The standard error of 6,000 packets is about 1 %."""
    radio = Radio(access="aloha", cast="unicast", contention={"ack_s": 0})
    assert confirmed_per_s(radio, 1.0, n, 6000, p) == pytest.approx(n * p * (1 - p) ** (n - 1), rel=0.04)


def medium_of(num_devices, links, **radio):
    experiment = experiment_of(devices=num_devices, radio=NOISELESS | radio)
    access = plan_access(experiment, frame_layout(experiment, NUM_VALUES), num_colours=1, max_degree=1)
    return Medium(experiment, access, links), access.packet_s


PATH = ((0, 1), (1, 0), (1, 2), (2, 1))
MANY = Attempt(0, 0, 0, 3000)


def test_aloha_broadcast_needs_silence_around_each_receiver():
    medium, packet_s = medium_of(3, PATH, access="aloha", contention={"send_probability": 0.3})
    to_middle, to_end = medium.passage(MANY, 0, 1), medium.passage(MANY, 1, 2)
    assert (to_middle.clear.mean(), to_end.clear.mean()) == pytest.approx((0.7**2, 0.7), abs=0.03)
    assert to_middle.took_s == pytest.approx(MANY.num_packets * packet_s / 0.3, rel=0.05)


def test_hidden_terminals():
    """Where all hear each other, only equal backoffs collide: each of two others has one in 2 of 17 slots."""
    hidden, heard = (
        1 - medium_of(3, links, access="csma")[0].passage(MANY, 0, 1).clear.mean()
        for links in (PATH, permutations(range(3), 2))
    )
    assert heard == pytest.approx(1 - (1 - 2 / 17) ** 2, abs=0.03)
    assert hidden > 0.9


@pytest.mark.parametrize("access", ["aloha", "csma"])
def test_duty_cycle(access):
    medium, packet_s = medium_of(3, PATH, access=access, duty_cycle=0.01)
    assert MANY.num_packets * packet_s / medium.passage(MANY, 0, 1).took_s == pytest.approx(0.01, rel=0.05)


def test_duty_cycle_holds_for_frames_of_one_packet():
    medium, packet_s = medium_of(3, PATH, access="csma", duty_cycle=0.01)
    assert medium.passage(Attempt(0, 0, 0, 1), 0, 1).took_s >= 100 * packet_s


def test_wifi_profile_has_the_times_of_bianchis_table():
    settings = ("radio.profile=wifi", "radio.access=csma", "radio.cast=unicast")
    experiment = with_overrides({}, settings, source="test")
    access = plan_access(experiment, frame_layout(experiment, 10_000), num_colours=1, max_degree=1)
    mbps = confirmed_per_s(experiment.radio, access.packet_s, 10, 2000) * 1500 * 8 / 1e6
    assert rules_of(experiment.radio, access.packet_s).packet_ns == 1000 * (
        20 + 4 * ceil((22 + 8 * 1528) / 24)
    )
    assert mbps == pytest.approx(BIANCHI_MBPS[2072e-6, 60e-6][10], rel=0.05)


def link_reports(run):
    return [link for reports in run.reports.values() for report in reports for link in report.links.values()]


@pytest.mark.parametrize("bad_packets", ["erase", "accept"])
def test_collided_packets_are_lost(bad_packets):
    radio = {"access": "aloha", "sensing": "graph", "symmetric": False, "bad_packets": bad_packets}
    run = rehearse(experiment_of(radio=NOISELESS | radio | {"snr_db": 9 if bad_packets == "accept" else 60}))
    ring = [(a, (a + step) % 4) for a in range(4) for step in (1, 3)]
    medium, _ = medium_of(4, ring, **radio)
    for receiver, reports in run.reports.items():
        for report in reports:
            for sender, link in report.links.items():
                passage = medium.passage(Attempt(report.round, 0, 0, link.packets_sent), sender, receiver)
                assert link.packets_lost == np.count_nonzero(~passage.clear)
    assert any(link.packets_lost for link in link_reports(run))


CASES = {
    "aloha": {"radio": {"access": "aloha"}},
    "aloha, retransmissions": {"radio": {"access": "aloha", "arq": "selective_repeat", "snr_db": 18}},
    "csma, unicast, steps": {
        "radio": {"access": "csma", "cast": "unicast"},
        "aggregation": {"gossip_steps": 2},
    },
    "csma, unequal devices": {
        "radio": {"access": "csma"},
        "graph": {"kind": "complete"},
        "device": {"cpu_hz": (8e8, 1e9, 1e9, 4e9)},
    },
}


def case(name, **changes):
    radio = NOISELESS | {"fading": "rayleigh"} | CASES[name]["radio"]
    return experiment_of(**CASES[name] | {"radio": radio, "codec": {"packet_bytes": 16}} | changes)


@pytest.mark.long
@pytest.mark.parametrize("name", CASES)
def test_plan_matches_ledger(name):
    experiment = case(name, rounds=12)
    inputs = CostInputs(experiment, frame_layout(experiment, NUM_VALUES), lay_out(experiment))
    gossip, run = plan_gossip(inputs), rehearse(experiment)
    plan, links = plan_work(experiment, inputs.network, gossip), link_reports(run)
    assert plan.air_s == pytest.approx(max(map(run.air_s, run.reports)), rel=0.1)
    assert plan.joules == pytest.approx(sum(map(run.joules, run.reports)), rel=0.1)
    assert 12 * gossip.cost.tx_j.sum() == pytest.approx(sum(link.tx_j for link in links), rel=0.1)
    assert 12 * gossip.cost.rx_j.sum() == pytest.approx(sum(link.rx_j for link in links), rel=0.1)


@pytest.mark.long
@pytest.mark.parametrize("name", ["aloha, retransmissions", "csma, unicast, steps"])
def test_order_of_arrival_changes_nothing(name):
    one, other = (rehearse(case(name, rounds=3), seed=seed) for seed in (1, 2))
    assert one.ledgers() == other.ledgers()


def test_radio_is_on_throughout_an_exchange():
    for first, *_ in rehearse(case("aloha", rounds=1)).reports.values():
        on_s = sum(link.tx_air_s + link.rx_air_s for link in first.links.values())
        assert on_s == pytest.approx(first.cost.air_s - first.cost.compute_air_s)


@pytest.mark.long
def test_unicast_repeats_what_collides():
    once, often = (
        link_reports(rehearse(experiment_of(radio=NOISELESS | {"access": "aloha", "cast": "unicast"} | keys)))
        for keys in ({"contention": {"max_repeats": retries, "ack_s": 0}} for retries in (0, 100))
    )
    assert sum(link.packets_lost for link in often) == 0 < sum(link.packets_lost for link in once)
    assert sum(link.tx_j for link in often) > 1.3 * sum(link.tx_j for link in once)


@pytest.mark.long
def test_listening_stays_within_the_budget():
    run = rehearse(case("aloha", rounds=30, budget={"joules": 0.3}, device={"rx_power_w": 0.5}))
    assert all(0.15 < run.joules(device) <= 0.3 and run.rounds(device) < 30 for device in run.reports)


@pytest.mark.parametrize("aggregation", [{"kind": "tree"}, {"staleness_rounds": 1}])
def test_only_synchronous_gossip_contends(aggregation):
    with pytest.raises(ValidationError, match=r"radio\.access = csma: needs .* set radio\.access = tdma"):
        experiment_of(radio={"access": "csma", "symmetric": False}, aggregation=aggregation)
