"""The planned network: SNR and packet loss of its links, and the rows sent to the devices."""

from math import dist, exp, log10

import networkx as nx
import numpy as np
import pytest

from coordinator.network import network as network_module
from coordinator.network.colouring import distance_two_colouring
from coordinator.network.graphs import build
from coordinator.network.mixing_matrix import correction_step, mixing_matrix
from coordinator.network.network import full_packet_bits, lay_out, row
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment
from protocol.experiment.sections.aggregation import Aggregation, Codec
from protocol.experiment.sections.graph import Graph
from protocol.experiment.sections.learning import Training
from protocol.experiment.sections.radio import Mobility, Radio
from protocol.radio.link_budget import mean_packet_loss, mean_snr_db, packet_loss_probability, shadowing_db
from protocol.radio.packet_errors import PacketErrorTable
from protocol.wire.codecs.codec import Layout


def experiment(**sections):
    return Experiment(
        **({"seed": 7, "devices": 10, "graph": Graph(kind="geometric", radius_m=70)} | sections)
    )


def test_graph_and_weights():
    asked = experiment(graph=Graph(kind="geometric", radius_m=70, weights="max_degree"))
    network = lay_out(asked)
    plain = build(asked.graph, 10, seed=7)
    assert list(network.graph.nodes(data=True)) == list(plain.nodes(data=True))
    assert list(network.graph.edges(data="distance_m")) == list(plain.edges(data="distance_m"))
    assert (network.weights.toarray() == mixing_matrix(plain, "max_degree").toarray()).all()


def test_link_snr_and_loss():
    asked = experiment(radio=Radio(shadowing_std_db=8, modulation="qam16"), codec=Codec(packet_bytes=100))
    network = lay_out(asked)
    place = network.graph.nodes(data="position_m")
    for a, b, link in network.graph.edges(data=True):
        shadow_db = shadowing_db(asked.radio, seed=7, pair=(a, b))
        snr_db = mean_snr_db(
            dist(place[a], place[b]), asked.radio, 1e6, tx_power_dbm=10, shadowing_db=shadow_db
        )
        assert link["mean_snr_db"] == {a: snr_db, b: snr_db}
        loss = mean_packet_loss(asked.radio, snr_db, 800)
        assert link["packet_loss"] == {a: loss, b: loss}
        assert {type(loss) for loss in link["packet_loss"].values()} == {float}


def dict_of(network, attribute):
    """Return an attribute of each link, after checking that both ends have the same value."""
    found = {}
    for link, ends in nx.get_edge_attributes(network.graph, attribute).items():
        assert ends.keys() == set(link)
        [found[link]] = set(ends.values())
    return found


@pytest.mark.parametrize("modulation", ["bpsk", "qam256"])
def test_interpolated_losses_of_many_links(monkeypatch, modulation):
    asked_for = []

    def counted(radio, snr_db, packet_bits, **how):
        asked_for.append(snr_db)
        return mean_packet_loss(radio, snr_db, packet_bits, **how)

    monkeypatch.setattr(network_module, "mean_packet_loss", counted)
    asked = experiment(devices=50, graph=Graph(kind="complete"), radio=Radio(modulation=modulation))
    network = lay_out(asked)
    links = list(network.graph.edges(data=True))
    assert len(asked_for) < len(links) / 2
    for _, _, link in links[::20]:
        for end, snr_db in link["mean_snr_db"].items():
            exact = mean_packet_loss(asked.radio, snr_db, 4096)
            assert link["packet_loss"][end] == pytest.approx(exact, abs=5e-5)


def test_exact_losses_without_fading():
    # Long packets at the edge of reception: the loss rises from 0 to 1 within a few decibels.
    asked = experiment(
        devices=50,
        graph=Graph(kind="complete"),
        radio=Radio(fading="none", tx_power_dbm=-2.5),
        codec=Codec(packet_bytes=65_536),
    )
    network = lay_out(asked)
    snrs_db, losses = dict_of(network, "mean_snr_db"), dict_of(network, "packet_loss")
    for link, snr_db in snrs_db.items():
        assert losses[link] == pytest.approx(mean_packet_loss(asked.radio, snr_db, 8 * 65_536), abs=1e-12)
    assert sum(0.1 < loss < 0.9 for loss in losses.values()) > 20


def test_ideal_radio():
    ideal = lay_out(experiment(radio=Radio(kind="ideal", tx_power_dbm=-10)))
    digital = lay_out(experiment(radio=Radio(kind="digital", tx_power_dbm=-10)))
    assert dict_of(ideal, "mean_snr_db") == dict_of(digital, "mean_snr_db")
    assert set(dict_of(ideal, "packet_loss").values()) == {0.0}
    assert max(dict_of(digital, "packet_loss").values()) > 0.5


def test_neighbour_rows():
    network = lay_out(experiment())
    for device in range(10):
        links = row(network, device)
        assert [link.neighbour for link in links] == sorted(network.graph[device])
        for link in links:
            assert link.weight == network.weights[device, link.neighbour]
            assert type(link.weight) is float
            ends = network.graph.edges[device, link.neighbour]["mean_sinr_db"]
            assert (link.mean_snr_db, link.mean_snr_there_db) == (ends[device], ends[link.neighbour])
            assert link.slot == network.colours[link.neighbour]
            assert sorted(network.graph[link.neighbour])[link.turn] == device
            assert link.position_m == network.graph.nodes[link.neighbour]["position_m"]
        assert sum(link.weight for link in links) + network.weights[device, device] == pytest.approx(
            1, abs=1e-12
        )


def test_rows_agree_at_both_ends():
    network = lay_out(experiment(radio=Radio(shadowing_std_db=8)))
    sent = {
        (device, link.neighbour): (link.weight, link.mean_snr_db)
        for device in range(10)
        for link in row(network, device)
    }
    assert all(sent[b, a] == link for (a, b), link in sent.items())
    assert len(sent) == 2 * network.graph.number_of_edges()


def test_rows_of_an_unsorted_graph():
    network = lay_out(experiment(graph=Graph(kind="ring")))
    shuffled = nx.Graph()
    shuffled.add_edges_from(reversed(list(network.graph.edges(data=True))))
    for device, place in network.graph.nodes(data=True):
        shuffled.add_node(device, **place)
    mixed_up = network_module.Network(shuffled, network.weights, network.colours)
    assert row(mixed_up, 0) == row(network, 0)
    assert [(link.neighbour, link.turn) for link in row(mixed_up, 0)] == [(1, 0), (9, 0)]


def test_single_device():
    network = lay_out(experiment(devices=1))
    assert row(network, 0) == []
    assert network.weights.toarray().tolist() == [[1.0]]
    assert (network.colours, network.num_slots, network.max_degree) == ((0,), 1, 0)


def test_network_is_reproducible():
    asked = experiment(radio=Radio(shadowing_std_db=8))
    first, second = lay_out(asked), lay_out(asked)
    assert list(first.graph.edges(data=True)) == list(second.graph.edges(data=True))
    assert (first.weights != second.weights).nnz == 0
    assert first.colours == second.colours


def test_seed_changes_the_links():
    first, second = (lay_out(experiment(seed=seed, graph=Graph(kind="ring"))) for seed in (1, 2))
    assert dict_of(first, "mean_snr_db") != dict_of(second, "mean_snr_db")


@pytest.mark.parametrize(
    ("codec", "scheme", "bits"),
    [
        (Codec(kind="float32", packet_bytes=512), "digital", 8 * (127 * 4 + 4)),
        (Codec(kind="float32", packet_bytes=515), "digital", 8 * (127 * 4 + 4)),
        (Codec(kind="float16", packet_bytes=17), "digital", 8 * (6 * 2 + 4)),
        (Codec(kind="float16", packet_bytes=17), "ideal", 8 * (8 * 2)),
        (Codec(kind="int8", packet_bytes=16), "digital", 8 * (8 + 8)),
        (Codec(kind="int8", packet_bytes=16), "ideal", 8 * (12 + 4)),
        (Codec(kind="int8", packet_bytes=65_536), "digital", 8 * 65_536),
        (Codec(kind="fp8", packet_bytes=512), "digital", 8 * (504 + 4 + 4)),
        (Codec(kind="fp8", packet_bytes=129), "ideal", 8 * (128 + 1)),
    ],
)
def test_full_packet_bits(codec, scheme, bits):
    asked = experiment(codec=codec, radio=Radio(kind=scheme))
    assert full_packet_bits(asked) == bits
    layout = Layout(codec.kind, 1_000_000, codec.packet_bytes, checked=scheme == "digital")
    assert np.unique(layout.packet_bits[:-1]).tolist() == [bits]


def test_impossible_graphs():
    with pytest.raises(BadInput, match=r"^graph\.kind = geometric: [^\n]* raise graph\.radius_m to [^\n]*$"):
        lay_out(experiment(graph=Graph(kind="geometric", radius_m=1)))


def test_isolated_devices():
    network = lay_out(Experiment(devices=5, aggregation={"kind": "none"}))
    assert network.graph.number_of_edges() == 0
    assert (network.weights.toarray() == np.eye(5)).all()
    assert all(row(network, device) == [] for device in range(5))
    assert (network.colours, network.num_slots, network.max_degree) == ((0,) * 5, 1, 0)


def test_slots_and_maximum_degree():
    network = lay_out(experiment(devices=9, graph=Graph(kind="ring"), radio=Radio(interference="none")))
    assert network.colours == distance_two_colouring(network.graph)
    assert (network.num_slots, network.max_degree) == (3, 2)
    star = lay_out(experiment(devices=6, graph=Graph(kind="star")))
    assert (star.num_slots, star.max_degree) == (6, 5)


def test_given_snr():
    network = lay_out(experiment(radio=Radio(snr="given", snr_db=13.5, shadowing_std_db=8)))
    assert set(dict_of(network, "mean_snr_db").values()) == {13.5}
    expected = mean_packet_loss(Radio(), 13.5, 4096)
    assert set(dict_of(network, "packet_loss").values()) == {expected}


def test_snr_matrix(tmp_path):
    matrix = 5 + np.add.outer(np.arange(10.0), np.arange(10.0))
    np.savetxt(tmp_path / "snr.txt", matrix)
    network = lay_out(experiment(radio=Radio(snr="matrix", snr_file=str(tmp_path / "snr.txt"))))
    assert dict_of(network, "mean_snr_db") == {(a, b): 5.0 + a + b for a, b in network.graph.edges}
    assert all(type(snr_db) is float for snr_db in dict_of(network, "mean_snr_db").values())


def test_shared_bandwidth_reduces_noise():
    whole, shared = (
        lay_out(experiment(radio=Radio(access="parallel", shared_bandwidth=share))) for share in (False, True)
    )
    colours = shared.num_slots
    assert colours > 2
    gain_db = 10 * log10(colours)  # noise power is proportional to the bandwidth
    for link, snr_db in dict_of(whole, "mean_snr_db").items():
        assert dict_of(shared, "mean_snr_db")[link] == pytest.approx(snr_db + gain_db, abs=1e-9)


def test_loss_with_adaptive_rate():
    """Monte Carlo over Rayleigh fades: standard error up to 0.002; the planned mean is accurate to 0.0005."""
    radio = Radio(rate="adaptive", tx_power_dbm=15)
    network = lay_out(experiment(radio=radio))
    assert network.slowest == "qpsk"
    gains = np.random.default_rng(0).exponential(size=20_000)
    for a, b, link in list(network.graph.edges(data=True))[:5]:
        snr, loss = 10 ** (link["mean_snr_db"][a] / 10) * gains, None
        for modulation in ("qpsk", "qam16", "qam64", "qam256"):
            its_own = packet_loss_probability(radio, modulation, snr, 4096)
            loss = its_own if loss is None else np.where(its_own <= 0.1, its_own, loss)
        assert link["packet_loss"][a] == pytest.approx(loss.mean(), abs=0.007), (a, b)


def test_slowest_modulation_with_mobility():
    standing, walking = (
        lay_out(experiment(radio=Radio(rate="adaptive", fading="none"), mobility=Mobility(kind=kind)))
        for kind in ("none", "random_waypoint")
    )
    assert (standing.slowest, walking.slowest) == ("qam16", "bpsk")


def test_analog_link_loss():
    network = lay_out(experiment(radio=Radio(kind="analog", analog={"gain_threshold": 0.3})))
    # P(g < 0.3) = 1 - exp(-0.3) for Rayleigh fading; the mean is over 20,000 slices.
    assert list(dict_of(network, "packet_loss").values()) == pytest.approx(
        [1 - exp(-0.3)] * network.graph.number_of_edges(), abs=1 / 20_000
    )


def step_table(modulation, snr_db):
    """Return a table where all packets are lost below an SNR, and none from it on."""
    return PacketErrorTable(
        modulation=modulation,
        code_rate=0.5,
        packet_bits=4096,
        snr_db=(snr_db - 1e-9, snr_db),
        packet_loss=(1.0, 0.0),
        residual_ber=(0.1, 0.1),
        num_packets=(10**6, 10**6),
    )


def test_loss_from_a_packet_error_table():
    coded = Radio(packet_errors="sionna", code_rate=0.5, snr="given", snr_db=10)
    tables = (step_table("bpsk", 99.0), step_table("qpsk", 7.0))
    network = lay_out(experiment(radio=coded), tables)
    # P(10^(10/10) g < 10^(7/10)), g ~ Exp(1)
    assert list(dict_of(network, "packet_loss").values()) == pytest.approx(
        [1 - exp(-(10**-0.3))] * network.graph.number_of_edges(), abs=1 / 20_000
    )


@pytest.mark.parametrize(
    ("radio", "says"),
    [
        (
            Radio(tx_power_dbm=-60),
            r"^no link can deliver packets: the best has a mean SNR of -\d+\.\d dB, and qpsk loses every "
            r"512-byte packet there; raise radio\.tx_power_dbm, or use a more robust radio\.modulation or "
            r"smaller codec\.packet_bytes$",
        ),
        (
            Radio(rate="adaptive", modulation="qam256", tx_power_dbm=-60),
            r"^no link can deliver packets: .* bpsk loses",
        ),
        (
            # One fade in a hundred thousand is strong enough: the mean over 20,000 gains finds none.
            Radio(kind="analog", analog={"gain_threshold": 11.5}),
            r"^no link can deliver packets: .* radio\.analog\.gain_threshold = 11\.5 silences every link; "
            r"lower it$",
        ),
        (
            # Packets are accepted by digital receivers only.
            Radio(kind="analog", analog={"gain_threshold": 11.5}, bad_packets="accept"),
            r"^no link can deliver packets: .* silences every link; lower it$",
        ),
        (
            Radio(snr="given", snr_db=-40),
            r"^no link can deliver packets: the best .* of -40\.0 dB, .*; raise radio\.snr_db, or use",
        ),
    ],
    ids=["digital", "adaptive", "analog", "analog-accept", "given"],
)
def test_no_usable_link(radio, says):
    with pytest.raises(BadInput, match=says) as refusal:
        lay_out(experiment(radio=radio))
    assert len(str(refusal.value).splitlines()) == 1


def test_no_usable_link_in_a_matrix(tmp_path):
    np.savetxt(tmp_path / "snr.txt", np.full((10, 10), -60.0))
    unusable = experiment(
        graph=Graph(kind="complete"), radio=Radio(snr="matrix", snr_file=str(tmp_path / "snr.txt"))
    )
    with pytest.raises(BadInput, match=r"raise the numbers in radio\.snr_file, or use"):
        lay_out(unusable)


def test_no_usable_link_with_mobility():
    """Moving devices may come within range later, so the network is accepted."""
    lay_out(experiment(radio=Radio(tx_power_dbm=-60), mobility={"kind": "random_waypoint"}))


def test_one_usable_link(tmp_path):
    matrix = np.full((10, 10), -60.0)
    matrix[0, 1] = matrix[1, 0] = 20.0
    np.savetxt(tmp_path / "snr.txt", matrix)
    one_usable = experiment(
        graph=Graph(kind="complete"), radio=Radio(snr="matrix", snr_file=str(tmp_path / "snr.txt"))
    )
    losses = dict_of(lay_out(one_usable), "packet_loss")
    assert sum(loss < 0.5 for loss in losses.values()) == 1


def test_usable_link_with_accepted_bit_errors():
    # One bit in a hundred flips, so no packet of 4,096 bits arrives intact, and none has to.
    flipping = Radio(snr="given", snr_db=7.3, fading="none", bad_packets="accept")
    assert min(dict_of(lay_out(experiment(radio=flipping)), "packet_loss").values()) > 1 - 1e-9
    with pytest.raises(BadInput, match="no link can deliver packets"):
        lay_out(experiment(radio=flipping.model_copy(update={"bad_packets": "erase"})))


def test_isolated_devices_need_no_link():
    lay_out(experiment(aggregation={"kind": "none"}, radio=Radio(tx_power_dbm=-60)))


@pytest.mark.parametrize(("momentum", "local_steps"), [(0.0, 1), (0.9, 1), (0.9, 5), (0.99, 2)])
def test_exact_diffusion_reaches_consensus_with_momentum(momentum, local_steps):
    """Where the loss is flat only mixing and biases move parameters, so nothing else damps oscillations."""
    W = mixing_matrix(nx.cycle_graph(16), "metropolis")
    beta = correction_step(W, Aggregation(), Training(momentum=momentum, local_steps=local_steps))
    x, bias, velocity = np.cos(np.arange(16) * np.pi / 8), np.zeros(16), np.zeros(16)
    for _ in range(2000):
        for _ in range(local_steps):
            velocity = momentum * velocity + bias
            x = x - velocity
        u = W @ x
        bias += beta * (x - u) * (1 - momentum) / local_steps
        x = u
    assert np.abs(x).max() < 1e-3
