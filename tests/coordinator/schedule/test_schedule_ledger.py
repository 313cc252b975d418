"""Planned costs of trees, rings and gossip against those that devices report."""

from functools import cache

import numpy as np
import pytest

from coordinator.network.network import lay_out
from coordinator.schedule.epochs import Epochs, Reports
from coordinator.schedule.pricing.cost_from_snr import CostInputs
from protocol.experiment.sections.graph import Graph
from protocol.experiment.sections.learning import Training
from protocol.experiment.sections.radio import Device as DeviceOptions
from protocol.experiment.sections.radio import Radio
from protocol.link.channel import frame_layout
from protocol.wire.messages.from_coordinator import Schedule
from tests.support.devices import NUM_VALUES, Device, experiment_of
from tests.support.ether import Ether, Port

N, ROUNDS = 6, 6
IDLE_W = 0.01
SCHEMES = ("tree", "ring", "gossip")
DROPS = (1, 2)
AIR = {"path_loss": "3gpp", "tx_power_dbm": 20, "arq": "selective_repeat"}
RADIOS = {
    "adaptive": Radio(**AIR, rate="adaptive", fading="none"),
    "adaptive, parallel, unicast": Radio(
        **AIR, rate="adaptive", fading="none", cast="unicast", access="parallel"
    ),
    "fixed, fades of packets": Radio(**AIR, modulation="qam16", coherence_packets=4),
}


@cache
def planned(radio, scheme, drop, idle_power_w=IDLE_W):
    """Return the experiment, network and first plan of devices in a square of 500 m; drop is the seed."""
    experiment = experiment_of(RADIOS[radio], devices=N, kind=scheme, chunks=3).model_copy(
        update={
            "seed": drop,
            "rounds": ROUNDS,
            "training": Training(local_steps=0),
            "graph": Graph(kind="complete", area_m=500),
            "device": DeviceOptions(idle_power_w=idle_power_w),
        }
    )
    network = lay_out(experiment)
    inputs = CostInputs(experiment, frame_layout(experiment, NUM_VALUES), network)
    return experiment, network, Epochs(experiment, network, inputs).first()


@cache
def ledgers(radio, scheme, drop):
    """Run the plan on all devices; return the joules of all radios and all device seconds per round."""
    experiment, network, plan = planned(radio, scheme, drop)
    assert plan.event.aggregation == scheme
    links, ether = network.graph.edges, Ether(N)

    def program(number):
        device = Device(
            experiment,
            network.weights.toarray(),
            number,
            Port(ether, number),
            snr_db=lambda receiver, sender: links[receiver, sender]["mean_snr_db"][receiver],
            slowest=network.slowest,
        )
        if plan.places:
            device.aggregator.follow(Schedule(round=0, place=plan.places[number]))
        return lambda: device.live(range(ROUNDS))

    pasts = ether.run({number: program(number) for number in range(N)}).values()
    heard = [heard for past in pasts for round_ in past.links for heard in round_.values()]
    return sum(h.tx_j + h.rx_j for h in heard) / ROUNDS, sum(past.air_s[-1] for past in pasts) / ROUNDS


@pytest.mark.parametrize("scheme", SCHEMES)
@pytest.mark.parametrize("radio", RADIOS)
def test_planned_costs_match_reports(radio, scheme):
    """So few rounds have few retransmissions: idle energy may differ by a fifth, radio energy by less."""
    costs = [planned(radio, scheme, drop)[2].cost for drop in DROPS]
    radio_j, device_s = np.sum([ledgers(radio, scheme, drop) for drop in DROPS], axis=0)
    assert sum(cost.radio_j.sum() for cost in costs) == pytest.approx(radio_j, rel=0.07)
    assert sum(cost.total_idle_j for cost in costs) == pytest.approx(IDLE_W * device_s, rel=0.25)


@pytest.mark.parametrize("idle_power_w", [0.0, IDLE_W, 0.1])
@pytest.mark.parametrize("radio", RADIOS)
def test_auto_selects_lowest_energy(radio, idle_power_w):
    """Either of two nearly equal schedules may win; gossip that loses packets does not average."""
    for drop in DROPS:
        spent_j = {}
        plan = planned(radio, "auto", drop, idle_power_w)[2]
        for scheme in plan.choice.costs:
            radio_j, device_s = ledgers(radio, scheme, drop)
            spent_j[scheme] = radio_j + idle_power_w * device_s
        assert {"tree", "ring"} <= spent_j.keys()
        assert spent_j[plan.event.aggregation] <= 1.1 * min(spent_j.values()), spent_j


@pytest.mark.parametrize(("kept", "finding"), [(0.0, "for mean SNRs"), (1.0, "for reported SNRs")])
def test_reports_are_compared_without_path_loss(kept, finding):
    """Mean SNRs differ by tens of decibels here, so that with path loss any two reports would agree."""
    experiment = experiment_of(Radio(**AIR), devices=N, kind="auto").model_copy(
        update={"graph": Graph(kind="complete", area_m=500)}
    )
    network = lay_out(experiment)
    epochs = Epochs(
        experiment, network, CostInputs(experiment, frame_layout(experiment, NUM_VALUES), network)
    )
    rng = np.random.default_rng(1)
    fades_db = [10 * np.log10(rng.exponential(size=(N, N))) for _ in range(2)]
    fades_db[1] = kept * fades_db[0] + (1 - kept) * fades_db[1]
    for fade_db in fades_db:
        snrs_db = {
            a: {b: network.graph.edges[a, b]["mean_snr_db"][a] + fade_db[a, b] for b in range(N) if b != a}
            for a in range(N)
        }
        plan = epochs.next(10, Reports(snrs_db, dict.fromkeys(range(N), np.inf)))
    assert finding in plan.event.reason


@pytest.mark.parametrize("kind", ["digital", "analog"])
def test_gossip_over_a_link_that_is_missing_in_one_direction_has_infinite_cost(kind):
    experiment = experiment_of(Radio(kind=kind), devices=N, kind="gossip").model_copy(
        update={"graph": Graph(kind="complete")}
    )
    inputs = CostInputs(experiment, frame_layout(experiment, NUM_VALUES), lay_out(experiment))
    snrs_db = inputs.mean_matrix()
    snrs_db[1, 0] = -np.inf
    costs = inputs.among(N).of(snrs_db, faded=False)
    missing = costs.gossip([(0, 1), (1, 2)], gossip_steps=1, cast="unicast")
    assert missing.total_j == missing.air_s == np.inf
    assert np.isfinite(costs.gossip([(0, 2), (1, 2)], gossip_steps=1, cast="unicast").total_j)
