"""The planned network: its graph, slots and mixing weights, and the quality of its links."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property
from math import ceil
from typing import NamedTuple

import networkx as nx
import numpy as np

from coordinator.network.changing import MAX_ROUNDS, Rounds, sample_rounds
from coordinator.network.colouring import distance_two_colouring
from coordinator.network.custom_components import custom_components_of
from coordinator.network.error_table import range_warnings
from coordinator.network.graphs import DeviceGraph, first_points_m, given_edges, graph_of, repair_of
from coordinator.network.interference import Interference, follows_senders, slot_interference
from coordinator.network.losses import GRID_DB, losses_on_grid, snrs_of_losses_db
from coordinator.network.mixing_matrix import SparseFloats, given_matrix, mixing_matrix
from coordinator.network.path_loss import check_path_loss, sampled_drifts_db
from coordinator.network.snr_matrix import all_snrs_db, read_loss_matrix, read_snr_matrix
from coordinator.network.stability.changing_steps import check_changing_outer_steps
from coordinator.network.stability.convergence import check_matrix, is_checked, limit_warnings, matrix_of
from coordinator.network.stability.outer_steps import check_outer_steps
from coordinator.network.stability.tolerance import check_tolerance, tolerance_warnings
from coordinator.network.traces.measured import MeasuredNetwork, measured_of
from coordinator.network.traces.movement.drift import snr_drifts_db
from protocol.arrays import Floats
from protocol.components.loader import short
from protocol.errors import BadInput
from protocol.experiment.base.custom_component import is_custom
from protocol.experiment.checks.compression import compressed_update_warnings
from protocol.experiment.checks.traits import unproven_warnings
from protocol.experiment.experiment import Experiment
from protocol.experiment.participation import clusters_of
from protocol.experiment.sections.radio import Modulation
from protocol.link.access.medium_access import equal_part_hz, link_bandwidth_hz, shares_band
from protocol.link.channel import frame_layout
from protocol.link.quality import remedy_for_interference
from protocol.radio.custom_path_loss import LinkInRound, link_arguments
from protocol.radio.delivery import Delivery
from protocol.radio.hardware import fleet
from protocol.radio.link_budget import mean_packet_loss, mean_snr_db, shadowing_db
from protocol.radio.modulation import ROBUST, permitted
from protocol.radio.packet_errors import PacketErrorTable
from protocol.radio.rate import slowest_modulations
from protocol.theory.fading_distributions import equally_likely_gains
from protocol.topology.given import splits_weights
from protocol.topology.places import Places, mean_snrs_vary
from protocol.wire.frame import MODULATION_NUMBER

# The mean packet loss over fading is so smooth in dB that interpolation on this grid errs by less than 5e-5.
_GRID_DB = 0.1
UNUSABLE_PACKET_LOSS = 1 - 1e-9
"""Expected packet loss from which a link counts as dead."""


@dataclass(frozen=True)
class Network:
    """The network of an experiment; only the coordinator knows all of it.

    `graph`: nodes carry `position_m`, edges carry `distance_m`. Edges also describe how each end receives the
    other, by its device number: `mean_snr_db` (over the fading), `mean_sinr_db` (with interference),
    `packet_loss` (expected share of full packets that fail at one attempt) and `slowest` (slowest modulation
    that the other end chooses, except in the deepest fades).
    `weights`: the mixing matrix, shape (n, n). `colours`: the slot of each device.
    `rounds`: None unless links change; then `graph` has all links that the run may use, and `weights` are
    means.
    """

    graph: DeviceGraph
    weights: SparseFloats
    colours: tuple[int, ...]
    measured: MeasuredNetwork | None = None
    """What a trace says of the network."""
    deliveries: Mapping[tuple[int, int], Delivery] = field(default_factory=dict)
    """Sender and receiver -> delivery, from a trace or a file of losses. The SNRs of links are then those at
    which the radio, without fading, would lose as many full packets in the run."""
    rounds: Rounds | None = None
    drifts_db: Mapping[tuple[int, int], Floats] = field(default_factory=dict)
    """Sender and receiver -> gain of their SNR in some rounds of the run, over round 0. Only with traced
    positions on a fixed graph, or a custom path loss that knows its link and varies."""
    snr_matrix_db: tuple[tuple[float | None, ...], ...] = ()
    """With random access or a custom channel: all of `radio.snr_file`."""
    tables: tuple[PacketErrorTable, ...] = ()
    path_loss_warnings: tuple[str, ...] = ()
    interference: Interference | None = None
    """Only if it follows the senders of each round."""

    def interferers(self, sender: int, receiver: int) -> tuple[tuple[int, float], ...]:
        """Return the devices that share a sender's slot, with their interference-to-noise ratios."""
        if self.interference is None:
            return ()
        ratios = self.interference.inr[:, receiver]
        others = np.flatnonzero(np.equal(self.colours, self.colours[sender]) & (ratios > 0))
        return tuple(zip(others.tolist(), ratios[others].tolist(), strict=True))

    @cached_property
    def usual_degrees(self) -> list[int]:
        """Neighbours of each device in a round; if links change, the mean, rounded up."""
        if self.rounds is None:
            return [self.graph.degree[device] for device in range(len(self.graph))]
        return [ceil(mean) for mean in self.rounds.degrees.mean(axis=0)]

    def warnings(self, experiment: Experiment) -> Iterator[str]:
        """Yield a line for each doubt about the method or a trace, and each way in which the graph fails."""
        if repair := repair_of(self.graph):
            yield repair
        yield from unproven_warnings(experiment)
        yield from self.path_loss_warnings
        if experiment.radio.error_file and self.tables:
            sinrs_db = [
                link["mean_sinr_db"][end] for a, b, link in self.graph.edges(data=True) for end in (a, b)
            ]
            yield from range_warnings(experiment.radio, self.tables[0], np.array(sinrs_db))
        yield from compressed_update_warnings(experiment)
        yield from self.measured.warnings if self.measured else ()
        yield from tolerance_warnings(experiment, self.rounds.most_heard if self.rounds else self.graph)
        yield from self.rounds.warnings() if self.rounds else ()
        degrees_vary = (
            experiment.graph.has_edges_by_round or experiment.graph.sleep_share or experiment.devices_leave
        )
        if experiment.has_uneven_weights and degrees_vary and not splits_weights(experiment):
            yield (
                "graph.weights = uniform: devices with more neighbours count more, so gossip does not "
                "preserve the mean over all devices; graph.weights = metropolis does"
            )
        if is_checked(experiment) and (W := self.fixed_matrix(experiment)) is not None:
            yield from limit_warnings(W, self.graph, experiment)

    def fixed_matrix(self, experiment: Experiment) -> "SparseFloats | None":
        """Return the mixing matrix of a round in which all devices take part; None if it varies."""
        if self.rounds is None:
            return self.weights
        return None if self.rounds.fixed is None else matrix_of(self.rounds.fixed, experiment)

    @cached_property
    def num_slots(self) -> int:
        """Number of colours in use."""
        return max(self.colours, default=-1) + 1

    @cached_property
    def max_degree(self) -> int:
        """Number of neighbours of the device with the most, including links that the graph omits."""
        if self.rounds and self.rounds.omits_unused:
            return len(self.graph) - 1
        return max(dict(self.graph.degree).values(), default=0)

    @cached_property
    def slowest(self) -> Modulation:
        """The slowest modulation that any link may choose."""
        return self.slowest_over((device, tuple(others)) for device, others in self.graph.adjacency())

    def slowest_over(self, hops: Iterable[tuple[int, Sequence[int]]]) -> Modulation:
        """Return the slowest modulation that some links may choose; hops: senders with their receivers."""
        links = self.graph.edges
        chosen = {links[sender, to]["slowest"][to] for sender, receivers in hops for to in receivers}
        return min(chosen, key=MODULATION_NUMBER.__getitem__, default=ROBUST)

    @cached_property
    def turns(self) -> dict[int, dict[int, int]]:
        """Return for each device its neighbours, in order, with their index."""
        return {
            device: {neighbour: turn for turn, neighbour in enumerate(sorted(self.graph[device]))}
            for device in self.graph
        }


class Link(NamedTuple):
    """One neighbour of a device; `turn`: index of the device among the neighbour's neighbours, in order."""

    neighbour: int
    weight: float
    mean_snr_db: float
    """SNR of the neighbour's signal at this device; interference counts as noise."""
    mean_snr_there_db: float
    """SNR of this device's signal at the neighbour."""
    slot: int
    turn: int
    position_m: tuple[float, float]


def lay_out(experiment: Experiment, tables: tuple[PacketErrorTable, ...] = ()) -> Network:
    """Plan the network of an experiment; raises BadInput if the graph cannot be built or all links are dead.

    With an ideal radio the SNR is still that of the geometry, and no packet is lost.
    """
    with custom_components_of(experiment, "graph", "radio"):
        return _lay_out(experiment, tables)


def links_of(experiment: Experiment) -> tuple[DeviceGraph, Rounds | None]:
    """Return the graph, and the first rounds if links change; custom components must be loaded."""
    if not experiment.links_change:
        return graph_of(experiment), None
    return sample_rounds(experiment, None if experiment.graph.has_edges_by_round else graph_of(experiment))


def _lay_out(experiment: Experiment, tables: tuple[PacketErrorTable, ...]) -> Network:
    graph, rounds = links_of(experiment)
    if rounds is None:
        check_tolerance(experiment, graph)
        if given := given_edges(graph):
            weights = given_matrix(given, len(graph))
            if is_checked(experiment):
                check_matrix(weights, experiment)
        else:
            weights = mixing_matrix(_mixing_links(experiment, graph), experiment.graph.weights)
        if not experiment.training.allow_divergence:
            check_outer_steps(weights, experiment.aggregation)
    else:
        check_tolerance(experiment, rounds.most_heard)
        weights = rounds.mean_weights
        check_changing_outer_steps(rounds.typical, experiment)
    radio = experiment.radio
    colours, interference = _colour(experiment, graph, rounds)
    noise_rise_db = np.zeros((graph.number_of_edges(), 2))
    if interference and not radio.has_custom_channel:
        noise_rise_db = interference.noise_rise_db(colours, graph.edges)
    measured = measured_of(experiment)
    deliveries = measured.deliveries if measured and radio.kind == "digital" and radio.snr == "trace" else {}
    edges = list(graph.edges)
    if radio.loss_file and radio.kind == "digital":
        is_ideal = experiment.aggregation.has_ideal_downlink
        deliveries = read_loss_matrix(radio.loss_file, len(graph), edges, has_ideal_downlink=is_ideal)
    drifts_db = _drifts_db(experiment, edges, measured, rounds)
    needs_all_pairs = radio.contends or radio.has_custom_channel
    matrix_db = all_snrs_db(radio.snr_file, len(graph)) if needs_all_pairs and radio.snr == "matrix" else ()
    network = Network(graph, weights, colours, measured, deliveries, rounds, drifts_db, matrix_db, tables)
    if noise_rise_db.any() and follows_senders(experiment):
        network = replace(network, interference=interference)
    snrs_db = _mean_snrs_db(experiment, network)
    sinrs_db = snrs_db - noise_rise_db
    packet_bits = full_packet_bits(experiment)
    slowest = slowest_modulations(radio, sinrs_db, packet_bits, tables)
    if mean_snrs_vary(experiment) or radio.has_custom_channel:  # any link may need it later
        slowest.fill(ROBUST)
    _note(graph, "mean_snr_db", snrs_db.tolist())
    _note(graph, "mean_sinr_db", sinrs_db.tolist())
    _note(graph, "slowest", slowest.tolist())
    if deliveries:
        losses = _measured_losses(network)
    elif drifts_db:  # rounded, so that few SNRs need a mean over fading
        at_ends_db = np.array([(drifts_db[b, a], drifts_db[a, b]) for a, b in edges])
        later_db = (sinrs_db + at_ends_db.transpose(2, 0, 1)).round(1)
        losses = _packet_losses(experiment, later_db, tables, slowest=network.slowest).mean(axis=0)
    else:
        losses = _packet_losses(experiment, sinrs_db, tables, slowest=network.slowest)
    _note(graph, "packet_loss", losses.tolist())
    both_ways = radio.kind == "digital" and (radio.symmetric or experiment.aggregation.kind == "server")
    are_dead = _are_all_dead(losses, both_ways=both_ways) and not _may_still_be_heard(experiment)
    is_by_interference = False
    if are_dead and noise_rise_db.any():
        alone = _packet_losses(experiment, snrs_db, tables, slowest=network.slowest)
        is_by_interference = not _are_all_dead(alone, both_ways=both_ways)
    if are_dead and not (is_by_interference and network.interference):  # rounds may have fewer senders
        if deliveries and not radio.loss_file:
            raise BadInput("trace.links: no link delivers in these rounds; change trace.start_s or rounds")
        if radio.snr == "none":
            raise BadInput(
                f"radio.ber = {radio.ber:g}: every packet of {packet_bits:,} bits has errors; lower it or "
                'codec.packet_bytes, or set radio.bad_packets = "accept"'
                if radio.ber
                else "radio.packet_loss: no link can deliver packets; lower it"
            )
        best_db = (sinrs_db.min(axis=1) if both_ways else sinrs_db.max(axis=1)).max()
        ratio = "SNR" if np.array_equal(sinrs_db, snrs_db) else "SINR"
        raise BadInput(
            f"no link can deliver packets: the best has a mean {ratio} of {best_db:.1f} dB, and "
            f"{_what_it_takes(experiment, is_by_interference=is_by_interference)}"
        )
    # Last, since these calls advance a generator that the user's file may have seeded.
    return replace(
        network, path_loss_warnings=tuple(check_path_loss(experiment, edges, first_points_m(graph)))
    )


def _drifts_db(
    experiment: Experiment,
    edges: list[tuple[int, int]],
    measured: MeasuredNetwork | None,
    rounds: Rounds | None,
) -> dict[tuple[int, int], Floats]:
    """Return `Network.drifts_db`."""
    if not edges or experiment.radio.snr != "geometry":
        return {}
    if link_arguments(experiment.radio) and mean_snrs_vary(experiment):
        places = Places(experiment, measured.replay if measured else None)
        # A table by round need not be longer than the loop of a script, whose length is not known.
        num_rounds = measured.run_rounds if measured else min(experiment.planned_rounds or 1, MAX_ROUNDS)
        return sampled_drifts_db(experiment, edges, places, rounds, num_rounds)
    if not (measured and measured.replay) or rounds is not None:
        return {}
    of_edges = snr_drifts_db(experiment, measured.replay, edges, measured.run_rounds)
    return {way: own for edge, own in zip(edges, of_edges, strict=True) for way in (edge, edge[::-1])}


def _mixing_links(experiment: Experiment, graph: DeviceGraph) -> DeviceGraph:
    """Return the graph with the links that have mixing weights: with clusters, those between edge servers."""
    if (num_servers := experiment.aggregation.num_servers) <= 1:
        return graph
    backhaul: DeviceGraph = nx.empty_graph(len(graph))
    backhaul.add_edges_from(graph.subgraph(range(num_servers)).edges)
    return backhaul


def _colour(
    experiment: Experiment, graph: DeviceGraph, rounds: Rounds | None
) -> tuple[tuple[int, ...], Interference | None]:
    """Return the colour of each device, and the interference relative to the noise in the band of a link.

    If each colour is a part of the band, more colours mean narrower parts. A narrower part has less noise and
    so tolerates less interference. The colouring is repeated until it needs no more colours than assumed.
    """
    if experiment.aggregation.kind == "server":  # a cluster shares a slot, in which each device has a turn
        slots = {device: cluster[0] for cluster in clusters_of(experiment) for device in cluster}
        return tuple(slots[device] for device in range(len(slots))), None
    if rounds and rounds.omits_unused:  # any two devices may meet, so none share a slot
        return tuple(range(len(graph))), None
    radio, colours = experiment.radio, distance_two_colouring(graph)
    interference = slot_interference(experiment, graph)
    if interference is None:
        return colours, None
    max_degree = max(dict(graph.degree).values())

    def in_parts() -> Interference:
        part_hz = link_bandwidth_hz(experiment, max(colours) + 1, max_degree)
        return replace(interference, inr=interference.inr * (radio.bandwidth_hz / part_hz))

    enough = radio.interference != "avoid"
    while not enough:
        before = max(colours)
        colours = distance_two_colouring(graph, in_parts(), margin_db=radio.interference_margin_db)
        enough = max(colours) <= before or not shares_band(radio)
    return colours, in_parts()


class _AtEnds(Mapping[int, float | str]):
    """A value for each end of an edge, in a third of the memory of a dict: graphs have millions of edges."""

    __slots__ = ("_a", "_at_a", "_at_b", "_b")

    def __init__(self, edge: tuple[int, int], values: Sequence[float | str]) -> None:
        (self._a, self._b), (self._at_a, self._at_b) = edge, values

    def __getitem__(self, device: int) -> float | str:
        if device == self._a:
            return self._at_a
        if device == self._b:
            return self._at_b
        raise KeyError(device)

    def __iter__(self) -> Iterator[int]:
        return iter((self._a, self._b))

    def __len__(self) -> int:
        return 2


def _note(graph: DeviceGraph, name: str, both_ends: list[list[float | str]]) -> None:
    """Store the values of both ends of every edge in the graph; `both_ends` has the order of the edges."""
    for edge, ends in zip(graph.edges, both_ends, strict=True):
        graph.edges[edge][name] = _AtEnds(edge, ends)


def row(network: Network, device: int) -> list[Link]:
    """Return what one device needs to know of the network: its neighbours, sorted by number."""
    return [
        Link(
            neighbour,
            float(network.weights[device, neighbour]),
            network.graph.edges[device, neighbour]["mean_sinr_db"][device],
            network.graph.edges[device, neighbour]["mean_sinr_db"][neighbour],
            network.colours[neighbour],
            network.turns[neighbour][device],
            network.graph.nodes[neighbour]["position_m"],
        )
        for neighbour in network.turns[device]
    ]


def _mean_snrs_db(experiment: Experiment, network: Network) -> Floats:
    """Return the mean SNR at both ends of every edge, with all devices where they are at the start.

    Shape (num_edges, 2), in the order of the edges.
    """
    radio, graph = experiment.radio, network.graph
    snrs_db = np.full((graph.number_of_edges(), 2), radio.snr_db)
    bandwidth_hz = link_bandwidth_hz(experiment, network.num_slots, network.max_degree)
    # Given SNRs hold for the band without a policy, so that its limits do not change the channel.
    narrower_db = 10 * np.log10(
        equal_part_hz(experiment, network.num_slots, network.max_degree) / bandwidth_hz
    )
    match radio.snr:
        case "given":
            snrs_db += narrower_db
        case "matrix":
            matrix = read_snr_matrix(radio.snr_file, experiment.devices, list(graph.edges))
            for ends, (a, b) in zip(snrs_db, graph.edges, strict=True):
                ends[:] = matrix[b, a] + narrower_db, matrix[a, b] + narrower_db
        case "trace" | "none" if network.deliveries:
            snrs_db = snrs_of_losses_db(radio, full_packet_bits(experiment), _measured_losses(network))
        case "geometry":
            devices = fleet(experiment)
            distances_m = nx.get_edge_attributes(graph, "distance_m")
            points_m = first_points_m(graph)
            knows_link = bool(link_arguments(radio))
            for ends, ((a, b), distance_m) in zip(snrs_db, distances_m.items(), strict=True):
                in_the_way_db = shadowing_db(radio, seed=experiment.seed, pair=(a, b))
                for end, (sender, receiver) in enumerate(((b, a), (a, b))):
                    link = LinkInRound(experiment.seed, 0, sender, receiver, points_m) if knows_link else None
                    ends[end] = mean_snr_db(
                        link.distance_m if link else distance_m,
                        radio,
                        bandwidth_hz,
                        tx_power_dbm=devices[sender].tx_power_dbm,
                        shadowing_db=in_the_way_db,
                        link=link,
                    )
    return snrs_db


def _measured_losses(network: Network) -> Floats:
    """Return the mean loss in a run at both ends of every edge, shape (num_edges, 2)."""
    ways = [way for a, b in network.graph.edges for way in ((b, a), (a, b))]
    num_rounds = network.measured.run_rounds if network.measured else 1
    return 1 - np.array([network.deliveries[way].mean(num_rounds) for way in ways]).reshape(-1, 2)


def _are_all_dead(losses: Floats, *, both_ways: bool) -> bool:
    """Say whether no edge carries packets, given the loss at both ends of each."""
    carried = losses.max(axis=1) if both_ways else losses.min(axis=1)
    return bool(len(carried) and carried.min() >= UNUSABLE_PACKET_LOSS)


def _may_still_be_heard(experiment: Experiment) -> bool:
    """Return whether links that lose every packet now may still deliver parameters.

    They may if corrupted packets are accepted, the SNRs vary, or a custom transceiver or channel decides.
    """
    accepted = experiment.radio.kind == "digital" and experiment.radio.bad_packets == "accept"
    is_custom_link = is_custom(experiment.radio.transceiver) or experiment.radio.has_custom_channel
    return accepted or mean_snrs_vary(experiment) or is_custom_link


def _what_it_takes(experiment: Experiment, *, is_by_interference: bool) -> str:
    radio = experiment.radio
    if is_by_interference:
        return f"interference causes that; {remedy_for_interference(radio)}"
    if is_custom(radio.path_loss) and radio.snr == "geometry":
        other = "lower radio.analog.gain_threshold" if radio.kind == "analog" else "raise radio.tx_power_dbm"
        return f"radio.path_loss = {short(radio.path_loss)} gives it; check its units (m, Hz, dB), or {other}"
    if radio.kind == "analog":
        return f"radio.analog.gain_threshold = {radio.analog.gain_threshold:g} silences every link; lower it"
    if radio.snr != "geometry":
        louder = "radio.snr_db" if radio.snr == "given" else "the numbers in radio.snr_file"
    else:
        louder = "radio.tx_power_dbm"
    if radio.error_file:
        return f"the table of radio.packet_errors loses every packet there; raise {louder}"
    if radio.is_real:
        return f"the radio loses every packet there; raise {louder}, or use a slower radio.profile"
    if radio.modulation == "shannon":
        return (
            f"radio.spectral_efficiency = {radio.spectral_efficiency:g} exceeds its capacity; "
            f"raise {louder}, or lower that rate"
        )
    return (
        f"{permitted(radio)[0]} loses every {experiment.codec.packet_bytes}-byte packet there; "
        f"raise {louder}, or use a more robust radio.modulation or smaller codec.packet_bytes"
    )


def full_packet_bits(experiment: Experiment) -> int:
    """Return the bits on the air of a full radio packet; they do not depend on the size of the model."""
    return int(frame_layout(experiment, frame_layout(experiment, 1).values_per_packet).packet_bits[0])


def _packet_losses(
    experiment: Experiment, snrs_db: Floats, tables: tuple[PacketErrorTable, ...], *, slowest: Modulation
) -> Floats:
    """Return the expected packet loss at each mean SNR [dB], of the same shape.

    slowest: with adaptive rates, the slowest modulation that is chosen. One mean over fading takes about a
    millisecond, and a complete graph has thousands of links. So the loss is interpolated on a grid if that
    takes fewer means.
    """
    radio, packet_bits = experiment.radio, full_packet_bits(experiment)
    if radio.kind == "digital" and len(permitted(radio)) > 1:
        on_grid = losses_on_grid(radio, packet_bits, tables, slowest=slowest)
        gains_db = 10 * np.log10(equally_likely_gains(radio.fade))

        def loss(snr_db: float) -> float:
            return float(np.interp(snr_db + gains_db, GRID_DB, on_grid).mean())
    else:
        table = next((table for table in tables if table.modulation == radio.modulation), None)

        def loss(snr_db: float) -> float:
            return mean_packet_loss(radio, snr_db, packet_bits, table=table)

    points_db = np.unique(snrs_db)
    if radio.fading != "none" and len(points_db):
        grid_db = np.arange(points_db[0], points_db[-1] + _GRID_DB, _GRID_DB)
        points_db = min(points_db, grid_db, key=len)
    losses = [loss(snr_db) for snr_db in points_db.tolist()]
    return np.interp(snrs_db, points_db, losses) if losses else np.empty_like(snrs_db)
