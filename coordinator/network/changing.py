"""What the coordinator knows in advance of a graph whose links change: a sample of its rounds."""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from functools import cached_property
from math import comb

import networkx as nx
import numpy as np
from scipy.sparse import csr_array, diags_array
from scipy.sparse.csgraph import connected_components

from coordinator.network.custom_graph import can_vary
from coordinator.network.graphs import (
    DeviceGraph,
    given_edges,
    placed,
    require_memory_for_links,
    with_repair_of,
)
from coordinator.network.mixing_matrix import SparseFloats
from coordinator.network.stability.convergence import (
    MIN_ROUNDS,
    check_matrix,
    check_rounds,
    is_checked,
    matrix_of,
)
from coordinator.network.traces.measured import measured_of
from protocol.arrays import Floats, Ints
from protocol.components.loader import short
from protocol.errors import BadInput
from protocol.experiment.checks.changing import is_endless
from protocol.experiment.experiment import Experiment
from protocol.topology.given import GivenEdge
from protocol.topology.links import Links, distinct_pairs
from protocol.topology.places import mean_snrs_vary
from protocol.topology.topology import Topology

FIRST_ROUNDS = 256
"""Rounds from which step sizes follow, however long the run is: more rounds must not change its begin."""
MAX_ROUNDS = 2048
"""Most rounds of a longer run that plans look at."""
MAX_LINKS = 2**22
"""Links of all sampled rounds, from which on no further round is sampled."""
MAX_FULLY_LINKED = 64
"""Most devices that keep links which no round uses. These cost little, and let any device restart another."""
_NUM_REPEATED = 4


@dataclass(frozen=True, eq=False)
class Rounds:
    """The first rounds of a changing graph."""

    typical: tuple[Links, ...]
    """Sampled rounds that stand for the graph."""
    of_run: tuple[Links, ...]
    """Sampled rounds that stand for this run."""
    given: tuple[GivenEdge, ...] = ()
    """The edges of a user's fixed graph, if they have weights or directions."""
    fixed: Links | None = None
    """With the user's weights or directions: the links of a round in which all take part, if they stay."""
    omits_unused: bool = False
    """Whether any two devices may meet, but the graph has only the links of this run. Slots and bands are
    still those of all pairs, since more rounds must not change the earlier ones."""

    @cached_property
    def mean_weights(self) -> SparseFloats:
        """Mixing matrix of the run's mean round, with both directions of a link averaged; shape (n, n)."""
        W = mixing_of(self.of_run)
        return csr_array(W + W.T) * 0.5

    @cached_property
    def degrees(self) -> Ints:
        """Partners of each device in each round of the run, shape (num_rounds, n)."""
        return np.array([links.degrees for links in self.of_run])

    @cached_property
    def awake_shares(self) -> Floats:
        """Share of the run's rounds in which each device is awake, shape (n,)."""
        shares: Floats = np.mean([links.awake for links in self.of_run], axis=0)
        return shares

    @cached_property
    def most_heard(self) -> DeviceGraph:
        """A directed graph from each device to its senders in the round with most of them."""
        n = len(self.awake_shares)
        best = np.argmax([np.bincount(links.receivers, minlength=n) for links in self.of_run], axis=0)
        heard: dict[int, Iterable[int]] = {k: list(self.of_run[best[k]].row(k).weights) for k in range(n)}
        return nx.from_dict_of_lists(heard, create_using=nx.DiGraph())

    def warnings(self) -> Iterator[str]:
        """Yield a line if some devices never hear of each other, not even through others."""
        num_groups, groups = connected_components(self.mean_weights)
        if num_groups > 1:
            yield (
                f"graph: no link joins {num_groups} groups of devices in the first {len(self.of_run):,} "
                f"rounds, so each group trains in isolation; the largest has {np.bincount(groups).max()} of "
                f"{len(groups)} devices"
            )


def mixing_of(rounds: tuple[Links, ...]) -> SparseFloats:
    """Return the mean of the mixing matrices of some rounds, shape (n, n); a row belongs to a receiver."""
    n = len(rounds[0].awake)
    receivers, senders = np.concatenate([(links.receivers, links.senders) for links in rounds], axis=1)
    weights: Floats = np.concatenate([links.weights for links in rounds]) / len(rounds)
    W: SparseFloats = csr_array((weights, (receivers, senders)), (n, n))
    return csr_array(W + diags_array(1 - W.sum(axis=1)))


def sample_rounds(experiment: Experiment, fixed: "DeviceGraph | None") -> tuple[DeviceGraph, Rounds]:
    """Return the graph of all links that the run may use, and the first rounds; raises BadInput.

    fixed: the graph, if it changes only by sleep or absence. If devices move, `distance_m` of a link is the
    mean over the rounds that use it; of a link that none uses, the mean over all that are used.
    """
    measured = measured_of(experiment)
    edges = fixed.edges if fixed is not None else measured.edges if measured else ()
    given = given_edges(fixed) if fixed is not None else ()
    topology = Topology(experiment, edges, measured.replay if measured else None, given)
    num_typical = FIRST_ROUNDS if is_endless(experiment) else min(experiment.rounds, MAX_ROUNDS)
    num_typical = min(num_typical, measured.num_rounds) if measured else num_typical
    n, num_links, rounds = experiment.devices, 0, list[Links]()
    first_m, sums_m, uses = topology.places.points_m(0), np.zeros((n, n)), np.zeros((n, n), dtype=np.int32)
    while len(rounds) < max(num_typical, min(experiment.rounds, MAX_ROUNDS)) and num_links < MAX_LINKS:
        places_m, links = topology.places.points_m(len(rounds)), topology.at(len(rounds))
        if len(rounds) < num_typical:
            a, b = links.pairs.T
            sums_m[a, b] += np.hypot.reduce(places_m[a] - places_m[b], axis=1)
            uses[a, b] += 1
        rounds.append(links)
        num_links += len(links.senders)
    if experiment.graph.changes:
        _check_repeatable(experiment, topology, rounds[:_NUM_REPEATED])
    of_run, pairs = tuple(rounds[: experiment.rounds]), topology.source.possible()
    omits_unused = fixed is None and len(pairs) == comb(n, 2) and len(of_run) == experiment.rounds
    omits_unused &= n > MAX_FULLY_LINKED and not _needs_unused_links(experiment)
    if omits_unused:
        pairs = distinct_pairs(np.concatenate([links.pairs for links in of_run]), n)
    require_memory_for_links(experiment, len(pairs))
    graph = placed(first_m, pairs.tolist())
    if fixed is not None:
        graph = with_repair_of(graph, fixed)
    if experiment.mobility.kind != "none" and uses.any():
        usual_m = float(sums_m.sum() / uses.sum())
        for a, b, link in graph.edges(data=True):
            link["distance_m"] = float(sums_m[a, b] / uses[a, b]) if uses[a, b] else usual_m
    steady = None
    if is_checked(experiment):
        is_steady = fixed is not None or _has_same_edges(topology, rounds, experiment)
        steady = topology.with_all(0) if is_steady else None
        if steady is not None:
            check_matrix(matrix_of(steady, experiment), experiment)
        if steady is None or experiment.graph.sleep_share:
            check_rounds(rounds, experiment)
    return graph, Rounds(tuple(rounds[:num_typical]), of_run, given, steady, omits_unused)


def _needs_unused_links(experiment: Experiment) -> bool:
    """Return whether a run depends on links that none of its planned rounds has."""
    sends_between_rounds = experiment.has_collective_calls or experiment.has_late_devices
    chooses_among_all = experiment.has_decisions or experiment.aggregation.method == "sparseloco"
    fits_worst_link = experiment.radio.rate == "adaptive" and not mean_snrs_vary(experiment)
    # A device that returns, or whose site lacks its model, gets one over any link.
    needs_donors = experiment.runtime.site_files == "local" or any(f.kind == "kill" for f in experiment.fault)
    is_fitted = experiment.training.is_fitted
    return sends_between_rounds or chooses_among_all or fits_worst_link or needs_donors or is_fitted


def _has_same_edges(topology: Topology, rounds: list[Links], experiment: Experiment) -> bool:
    """Say whether a function gives one graph in all rounds. In a few rounds, that may be chance."""
    if not can_vary(experiment):
        return True
    first = topology.with_all(0)
    later = (topology.with_all(round_) for round_ in range(1, len(rounds)))
    return len(rounds) >= MIN_ROUNDS and all(_are_equal(first, links) for links in later)


def _are_equal(one: Links, other: Links) -> bool:
    return all(
        np.array_equal(getattr(one, name), getattr(other, name))
        for name in ("senders", "receivers", "weights")
    )


def _check_repeatable(experiment: Experiment, topology: Topology, rounds: list[Links]) -> None:
    """Raise BadInput if an own function gives other edges when it is asked again: devices would disagree."""
    for round_, first in enumerate(rounds):
        if not _are_equal(first, topology.at(round_)):
            raise BadInput(
                f"graph.kind = {short(experiment.graph.kind)}: returns different edges when it is called "
                f"again for round {round_}, but every device calls it separately; keep no state, and draw "
                "random numbers from its parameter rng"
            )
