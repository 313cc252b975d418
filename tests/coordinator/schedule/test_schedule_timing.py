"""Planned duration and energy of an aggregation against those of simulated devices."""

import networkx as nx
import numpy as np
import pytest
from scipy.sparse import csr_array

from coordinator.network.network import Network, full_packet_bits
from coordinator.schedule.cost_estimate import exchange_costs, exchange_max_energy_j
from coordinator.schedule.epochs import Epochs
from coordinator.schedule.pricing.cost_from_snr import CostInputs
from node.learning.training import Trained
from protocol.experiment.sections.budget import Budget
from protocol.experiment.sections.learning import Training
from protocol.experiment.sections.radio import Analog, Radio
from protocol.experiment.sections.radio import Device as DeviceOptions
from protocol.link.channel import frame_layout
from protocol.radio.rate import slowest_modulations
from protocol.wire.messages.from_coordinator import Schedule
from tests.support.devices import NUM_VALUES, Device, colours_of, complete, experiment_of, path, ring
from tests.support.ether import Ether, Port

ROUNDS = 2
N = 7


def a_run(radio, **settings):
    return experiment_of(radio, **settings).model_copy(update={"rounds": ROUNDS})


def loud_snr_db(receiver, sender):
    """Return a mean SNR that differs between links, with negligible packet loss at the chosen rates."""
    return 22.0 + 1.7 * ((receiver + sender) % 7) + 0.4 * abs(receiver - sender)


def network_of(experiment, weights):
    graph = nx.from_numpy_array((weights != 0) & ~np.eye(len(weights), dtype=bool))
    for a, b, link in graph.edges(data=True):
        snrs_db = np.array([loud_snr_db(a, b), loud_snr_db(b, a)])
        slowest = slowest_modulations(experiment.radio, snrs_db, full_packet_bits(experiment))
        link.update(
            mean_sinr_db=dict(zip((a, b), snrs_db.tolist(), strict=True)),
            slowest=dict(zip((a, b), slowest.tolist(), strict=True)),
        )
    return Network(graph, csr_array(weights), tuple(colours_of(weights)))


def planned(experiment, weights):
    network = network_of(experiment, weights)
    inputs = CostInputs(experiment, frame_layout(experiment, NUM_VALUES), network)
    return Epochs(experiment, network, inputs).first()


def lived(experiment, weights, plan):
    """Run a few rounds of training and planned averaging on all devices; return their histories."""
    ether, slowest = Ether(len(weights)), network_of(experiment, weights).slowest
    samples = experiment.training.nominal_local_steps * experiment.training.batch_size
    trained = Trained(loss=1.0, samples=samples, processor_s=0.0)

    def program(number):
        port = Port(ether, number)
        device = Device(experiment, weights, number, port, snr_db=loud_snr_db, slowest=slowest)
        if plan.places:
            device.aggregator.follow(Schedule(round=0, place=plan.places[number]))
        return lambda: device.live(range(ROUNDS), trained=trained)

    return ether.run({number: program(number) for number in range(len(weights))}).values()


def taken(pasts):
    """Return the cost of an exchange, mean over rounds.

    Seconds of each device from the end of its training, seconds since the last device finished training,
    joules of sending, and all joules since the end of training.
    """
    pasts = list(pasts)
    ends_s = np.array([past.air_s for past in pasts])
    compute_s = np.array([[spent.compute_air_s for spent in past.cost] for past in pasts])
    ready_s = np.hstack([np.zeros((len(pasts), 1)), ends_s[:, :-1]]) + compute_s
    heard = [heard for past in pasts for round_ in past.links for heard in round_.values()]
    tx_j, rx_j = (sum(joules) / ROUNDS for joules in zip(*((h.tx_j, h.rx_j) for h in heard), strict=True))
    each_s = (ends_s - ready_s).mean(axis=1)
    air_s = (ends_s.max(axis=0) - ready_s.max(axis=0)).mean()
    return each_s, air_s, tx_j, tx_j + rx_j + DeviceOptions().idle_power_w * each_s.sum()


RADIOS = {
    "tdma": Radio(),
    "tdma, unicast": Radio(cast="unicast"),
    "tdma, without ACKs": Radio(symmetric=False),
    "tdma, adaptive rate": Radio(rate="adaptive"),
    "tdma, retransmissions": Radio(arq="selective_repeat", rate="adaptive", target_packet_loss=1e-9),
    "parallel": Radio(access="parallel"),
    "parallel, adaptive rate": Radio(access="parallel", rate="adaptive", shared_bandwidth=True),
    "parallel, shared": Radio(access="parallel", shared_bandwidth=True, arq="selective_repeat"),
    "parallel, unicast, shared": Radio(access="parallel", cast="unicast", shared_bandwidth=True),
    "parallel, unicast, retransmissions": Radio(access="parallel", cast="unicast", arq="selective_repeat"),
    "ideal": Radio(kind="ideal"),
}


def without_fading(radio):
    return radio.model_copy(
        update={"fading": "none", "target_packet_loss": min(radio.target_packet_loss, 1e-4)}
    )


@pytest.mark.parametrize("scheme", ["gossip", "tree", "ring"])
@pytest.mark.parametrize(("radio", "codec"), [*((radio, "float32") for radio in RADIOS), ("tdma", "fp8")])
def test_planned_cost(scheme, radio, codec):
    n = N if radio == "tdma" else 5
    experiment = a_run(
        without_fading(RADIOS[radio]), devices=n, codec=codec, kind=scheme, gossip_steps=2, chunks=3
    )
    plan = planned(experiment, complete(n))
    assert plan.event.aggregation == scheme
    _, air_s, tx_j, total_j = taken(lived(experiment, complete(n), plan))
    # Packet loss is 1e-4. A ring of seven has chunks of 42 or 43 values; the larger ones set its duration.
    assert plan.event.air_s == pytest.approx(air_s, rel=0.025 if scheme == "ring" else 1e-3)
    assert plan.event.tx_joules == pytest.approx(tx_j, rel=1e-3)
    assert plan.event.joules == pytest.approx(total_j, rel=1e-3)


def test_dead_link_uses_all_attempts(monkeypatch):
    def snr_db(receiver, sender):
        return -10.0 if {receiver, sender} == {0, 1} else loud_db(receiver, sender)

    loud_db = loud_snr_db
    monkeypatch.setitem(globals(), "loud_snr_db", snr_db)
    radio = without_fading(Radio(arq="selective_repeat", max_attempts=6))
    experiment = a_run(radio, devices=4, kind="gossip")
    plan = planned(experiment, complete(4))
    _, air_s, _, total_j = taken(lived(experiment, complete(4), plan))
    assert plan.event.air_s == pytest.approx(air_s, rel=1e-3)
    assert plan.event.joules == pytest.approx(total_j, rel=1e-3)


@pytest.mark.parametrize("scheme", ["gossip", "tree"])
@pytest.mark.parametrize("weights", [ring(9), path(6)], ids=["ring", "path"])
def test_planned_cost_with_reused_slots(weights, scheme):
    radio = without_fading(Radio(rate="adaptive", arq="selective_repeat"))
    experiment = a_run(radio, devices=len(weights), kind=scheme, chunks=4)
    plan = planned(experiment, weights)
    _, air_s, _, total_j = taken(lived(experiment, weights, plan))
    assert plan.event.air_s == pytest.approx(air_s, rel=1e-3)
    assert plan.event.joules == pytest.approx(total_j, rel=1e-3)


@pytest.mark.parametrize("scheme", ["gossip", "tree", "ring"])
@pytest.mark.parametrize("access", ["tdma", "parallel"])
def test_planned_waiting_time(access, scheme):
    experiment = a_run(without_fading(Radio(access=access)), devices=N, kind=scheme, chunks=3)
    speeds_hz = tuple(1e9 / (1 + device % 3) for device in range(N))
    experiment = experiment.model_copy(update={"device": DeviceOptions(cpu_hz=speeds_hz)})
    plan = planned(experiment, complete(N))
    each_s, air_s, _, _ = taken(lived(experiment, complete(N), plan))
    costs = exchange_costs(experiment, plan.cost, [experiment.training.nominal_local_steps] * N)
    assert np.ptp(each_s) > 0.5
    assert [cost.air_s + cost.waiting_air_s for cost in costs] == pytest.approx(list(each_s), rel=5e-3)
    assert np.ptp([cost.waiting_air_s for cost in costs]) > 0.5
    assert plan.event.air_s == pytest.approx(air_s, rel=5e-3)
    assert [cost.joules for cost in costs] == pytest.approx(plan.cost.radio_j.tolist())


@pytest.mark.parametrize("scheme", ["gossip", "tree", "ring"])
def test_planned_cost_of_statistics(scheme):
    experiment = a_run(without_fading(Radio()), devices=N, kind=scheme, chunks=3)
    training, budget = Training(local_steps="adaptive"), Budget(seconds=60.0)
    experiment = experiment.model_copy(update={"training": training, "budget": budget})
    plan = planned(experiment, complete(N))
    _, air_s, tx_j, _ = taken(lived(experiment, complete(N), plan))
    assert plan.event.tx_joules == pytest.approx(tx_j, rel=1e-3)
    assert plan.event.air_s == pytest.approx(air_s, rel=1e-3)


@pytest.mark.parametrize("access", ["tdma", "parallel"])
@pytest.mark.parametrize("superposition", ["over_the_air", "orthogonal"])
def test_planned_cost_of_analog_gossip(superposition, access):
    config = Analog(superposition=superposition, gain_threshold=0.0)
    radio = Radio(kind="analog", fading="none", access=access, analog=config)
    experiment = a_run(radio, devices=N)
    plan = planned(experiment, complete(N))
    _, air_s, tx_j, total_j = taken(lived(experiment, complete(N), plan))
    # If devices send one after the other without ACKs, the wait for their turns varies.
    assert plan.event.air_s == pytest.approx(air_s, rel=0.05 if superposition == "orthogonal" else 1e-6)
    # The plan assumes equal norms of all models; here they differ by a few per cent.
    assert plan.event.tx_joules == pytest.approx(tx_j, rel=0.05)
    assert plan.event.joules == pytest.approx(total_j, rel=0.05)
    assert set(plan.event.alternatives_j) == {"gossip"}


@pytest.mark.parametrize("gossip_steps", [1, 2])
@pytest.mark.parametrize("cast", ["broadcast", "unicast"])
def test_planned_cost_of_refreshes(cast, gossip_steps):
    """There is one refresh in all rounds: its wait for a slot may differ by a superframe."""
    config = Analog(payload="differences", refresh_rounds=ROUNDS, gain_threshold=0.0)
    radio = Radio(kind="analog", fading="none", analog=config, cast=cast)
    experiment = a_run(radio, devices=N, gossip_steps=gossip_steps)
    plan = planned(experiment, complete(N))
    _, air_s, tx_j, total_j = taken(lived(experiment, complete(N), plan))
    superframe_s = plan.choice.cost_model.simulation.refresh.whole.grid.of_gossip.superframe_s / ROUNDS
    assert plan.event.air_s == pytest.approx(air_s, abs=superframe_s)
    assert plan.event.tx_joules == pytest.approx(tx_j, rel=0.05)
    idle_j = N * DeviceOptions().idle_power_w * superframe_s
    assert plan.event.joules == pytest.approx(total_j, abs=idle_j, rel=0.05)


@pytest.mark.parametrize("scheme", ["gossip", "tree", "ring"])
@pytest.mark.parametrize("cast", ["broadcast", "unicast"])
def test_worst_case_energy_equals_that_of_devices(cast, scheme):
    radio = without_fading(Radio(arq="selective_repeat", cast=cast))
    experiment = a_run(radio, devices=N, kind=scheme, gossip_steps=2, chunks=3)
    plan, network = planned(experiment, complete(N)), network_of(experiment, complete(N))
    ether = Ether(N)
    for number in range(N):
        device = Device(experiment, complete(N), number, Port(ether, number), snr_db=loud_snr_db)
        if plan.places:
            device.aggregator.follow(Schedule(round=0, place=plan.places[number]))
        expected_j = device.aggregator.max_energy_j
        assert exchange_max_energy_j(experiment, network, plan, number) == pytest.approx(
            expected_j, rel=1e-12
        )
        assert expected_j >= plan.cost.radio_j[number]


@pytest.mark.parametrize("gossip_steps", [1, 12])
def test_auto_counts_all_gossip_steps(gossip_steps):
    """One step is enough on a complete graph, but a round performs all of them."""
    config = {"devices": N, "gossip_steps": gossip_steps}
    gossip = planned(a_run(Radio(), kind="gossip", **config), complete(N)).event
    auto = planned(a_run(Radio(), kind="auto", **config), complete(N)).event
    assert auto.alternatives_j["gossip"] == gossip.joules
