"""Slots of single rounds: against the definition of a colouring, and in the frames of whole runs."""

from itertools import combinations, pairwise

import networkx as nx
import numpy as np
import pytest

from coordinator.network.network import lay_out
from coordinator.schedule.epochs import plan_gossip
from coordinator.schedule.pricing.cost_from_snr import CostInputs
from coordinator.schedule.pricing.grid import SlotGrid
from hearsay.planning.work import plan_work
from node.radio.upcoming_links import UpcomingLinks
from protocol.link.access.contention import Attempt
from protocol.link.access.rhythm import planned_compute_s
from protocol.link.access.round_slots import turns_of, two_hop_colours
from protocol.link.channel import frame_layout
from protocol.topology.topology import Topology
from protocol.wire.frame import Kind
from tests.support.rehearsal import NUM_VALUES, experiment_of, rehearse

SLOW = {"bandwidth_hz": 1e4, "tx_power_dbm": -12}
MOVING = {
    "graph": {"kind": "in_range", "range_m": 30},
    "mobility": {"kind": "random_waypoint", "round_s": 20},
}


def test_colours_and_turns():
    topology = Topology(experiment_of(devices=40, **MOVING))
    for round_ in range(5):
        links = topology.at(round_)
        graph, colours = nx.Graph(links.pairs.tolist()), two_hop_colours(links)
        assert all(colours[a] != colours[b] for a, b in nx.power(graph, 2).edges)
        assert max(colours) < 1.5 * links.degrees.max()
        assert all(turns_of(links, a)[b] == sorted(graph[b]).index(a) for a, b in graph.to_directed().edges)


def slots_of_rounds(experiment):
    network = lay_out(experiment)
    grid = SlotGrid(experiment, frame_layout(experiment, NUM_VALUES), network)
    return [(links, grid.of_rounds.of(k, links, 0.0)) for k, links in enumerate(network.rounds.of_run)]


@pytest.mark.parametrize(("interference", "num_slots"), [("none", 2), ("avoid", 8)])
def test_pairs_share_slots_unless_they_interfere(interference, num_slots):
    experiment = experiment_of(
        devices=9, graph={"kind": "random_pairs"}, radio={"interference": interference}
    )
    assert {slots.access.num_slots for _, slots in slots_of_rounds(experiment)} == {num_slots}


@pytest.mark.long
def test_distant_devices_keep_sharing_slots():
    graph = {"kind": "geometric", "area_m": 3000, "radius_m": 700, "sleep_share": 0.3}
    experiment = experiment_of(
        devices=60, graph=graph, radio={"snr": "geometry", "tx_power_dbm": 10, "path_loss_exponent": 3.1}
    )
    colours = lay_out(experiment).colours
    for links, slots in slots_of_rounds(experiment):
        linked = np.flatnonzero(links.degrees).tolist()
        assert slots.access.num_slots == len({colours[k] for k in linked}) < len(linked)
        assert all(
            (slots.slots[a] == slots.slots[b]) == (colours[a] == colours[b])
            for a, b in combinations(linked, 2)
        )


def test_rounds_take_the_slots_of_their_links():
    experiment = experiment_of(rounds=12, radio=SLOW, **MOVING)
    run, planned = rehearse(experiment), slots_of_rounds(experiment)
    num_linked = np.array([np.count_nonzero(links.degrees) for links, _ in planned])
    assert {0, 2, 3} <= set(num_linked)
    for reports in run.reports.values():
        exchanges_s = np.diff([0, *(report.cost.air_s for report in reports)]) - planned_compute_s(experiment)
        slots_s = [
            one.access.data_turn_s + links.degrees.max() * one.access.ack_turn_s for links, one in planned
        ]
        assert exchanges_s == pytest.approx(num_linked * slots_s, abs=1e-9)


@pytest.mark.long
def test_no_two_frames_overlap_in_any_rounds():
    radio = SLOW | {"cast": "unicast", "arq": "selective_repeat", "tx_power_dbm": -28}
    experiment = experiment_of(devices=6, radio=radio, device={"cpu_hz": (1e9, 3e9) * 3}, **MOVING)
    access = slots_of_rounds(experiment)[0][1].access
    headers = [header for said in rehearse(experiment).said.values() for _, header, _ in said]
    assert any(header.attempt for header in headers)
    turns_s = {Kind.PARAMETERS: access.data_turn_s, Kind.ACK: access.ack_turn_s}
    spans_s = sorted((header.air_s, header.air_s + turns_s[header.kind]) for header in headers)
    assert all(end_s <= start_s + 1e-9 for (_, end_s), (start_s, _) in pairwise(spans_s))


@pytest.mark.long
@pytest.mark.parametrize(
    "radio", [{"duty_cycle": 0.01}, {"access": "aloha"}, {"access": "csma", "cast": "unicast"}], ids=str
)
def test_plan_matches_ledger(radio):
    experiment = experiment_of(
        devices=6, radio=SLOW | radio, codec={"packet_bytes": 32}, training={"batch_size": 8}, **MOVING
    )
    inputs = CostInputs(experiment, frame_layout(experiment, NUM_VALUES), lay_out(experiment))
    plan, run = plan_work(experiment, inputs.network, plan_gossip(inputs)), rehearse(experiment)
    assert [run.air_s(device) for device in run.reports] == pytest.approx([plan.air_s] * 6, rel=0.01)
    assert plan.joules == pytest.approx(sum(map(run.joules, run.reports)), rel=0.05)


def test_chosen_partners_contend_with_all():
    radio = {"access": "aloha", "sensing": "graph", "contention": {"send_probability": 0.2}}
    [(links, slots), *_] = slots_of_rounds(
        experiment_of(devices=6, graph={"kind": "random_pairs"}, radio=radio)
    )
    passage = slots.medium.passage(Attempt(0, 0, 0, 2000), *links.pairs[0].tolist())
    assert passage.clear.mean() == pytest.approx(0.8**5, abs=0.04)


@pytest.mark.parametrize("settings", [{"graph": {"kind": "random_pairs", "sleep_share": 0.2}}, MOVING])
def test_links_that_are_drawn_ahead(settings):
    """Also after a jump in either direction, as when a device catches up or loads a state."""
    experiment = experiment_of(devices=9, **settings)
    upcoming, topology = UpcomingLinks(experiment, Topology(experiment), 4), Topology(experiment)
    for round_ in (*range(30), 70, 3):
        links, (row, turns) = topology.at(round_), upcoming.own(upcoming.at(round_))
        assert row == links.row(4)
        assert turns == {other: links.row(other).partners.index(4) for other in row.partners}
