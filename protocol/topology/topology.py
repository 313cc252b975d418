"""The links of every round of an experiment: its edges, without sleeping and absent devices, with weights."""

from collections.abc import Iterable, Sequence
from functools import lru_cache

import numpy as np

from protocol.arrays import Bools, Floats, Ints
from protocol.experiment.experiment import Experiment
from protocol.radio.replay import Absences, Contacts, Replay
from protocol.random_streams import Purpose, stream
from protocol.topology.custom import CustomSource
from protocol.topology.given import GivenEdge
from protocol.topology.links import Links
from protocol.topology.places import Places
from protocol.topology.sources import (
    Edges,
    EdgeSource,
    Exponential,
    Fixed,
    Given,
    InRange,
    Meetings,
    RandomNeighbours,
    RandomPairs,
)

_SHARED_PLACES, _SHARED_LINKS = 256, 8
"""Rounds that a worker keeps, since its devices may be in different ones. Earlier places cost most."""


class Topology:
    """The same on every device and on the coordinator. Ascending rounds are the fastest."""

    def __init__(
        self,
        experiment: Experiment,
        fixed: Iterable[tuple[int, int]] = (),
        replay: Replay | None = None,
        given: Sequence[GivenEdge] = (),
        is_shared: bool = False,
    ) -> None:
        """Take as fixed the edges of a graph that changes only by sleep or absence.

        With contacts they are all pairs that may meet. replay: contacts or positions of a trace.
        given: the same fixed edges with the user's weights or directions, if they have any.
        is_shared: whether all devices of a worker use it.
        """
        self._experiment = experiment
        self.places = Places(experiment, replay, num_kept=_SHARED_PLACES if is_shared else 1)
        self.source = (
            Given(experiment.devices, Edges.of(given))
            if given
            else _source(experiment, self.places, fixed, replay)
        )
        self._absences = Absences(replay or Replay())
        self._kept = lru_cache(_SHARED_LINKS if is_shared else 1)(self._links)

    def at(self, round_: int) -> Links:
        """Return the rows of all devices in a round; raises BadInput for a bad result of an own function."""
        return self._kept(round_)

    def with_all(self, round_: int) -> Links:
        """Return the rows of a round as if no device slept or was absent."""
        everyone = np.ones(self._experiment.devices, dtype=np.bool_)
        return self._among(round_, everyone, everyone)

    def _links(self, round_: int) -> Links:
        awake = awake_in(self._experiment, round_)
        linkable = awake.copy()
        linkable[self._absences.devices(round_)] = False
        return self._among(round_, linkable, awake)

    def _among(self, round_: int, linkable: Bools, awake: Bools) -> Links:
        ends, given = self.source.edges(round_)
        kept = slice(None) if np.count_nonzero(linkable) == len(linkable) else linkable[ends].all(axis=1)
        if isinstance(self.source, RandomPairs):  # drawn in each round, and every rule gives the weight 1/2
            return Links.of_matching(ends[kept], awake)
        senders, receivers = ends[kept].T
        if are_mutual := not self._experiment.graph.is_directed:
            senders, receivers = np.concatenate((senders, receivers)), np.concatenate((receivers, senders))
        weights = self._weights(senders, receivers) if given is None else np.tile(given[kept], 1 + are_mutual)
        order = np.argsort(senders * len(awake) + receivers)
        return Links(senders[order], receivers[order], weights[order], awake, are_mutual)

    def _weights(self, a: Ints, b: Ints) -> Floats:
        """Return the mixing weight of each link from `a` to `b`, computed from the degrees in this round.

        In a directed graph, or with uniform weights, a receiver averages its own and all received models.
        With push-sum, a sender instead splits its mass equally between itself and its receivers.
        """
        experiment = self._experiment
        sent, heard = (np.bincount(ends, minlength=experiment.devices) for ends in (a, b))
        if experiment.has_one_way_weights:
            degrees = sent[a] if experiment.aggregation.method_spec.sends_shares else heard[b]
        elif experiment.graph.weights == "metropolis":
            degrees = np.maximum(heard[a], heard[b])
        else:
            degrees = np.full(len(a), heard.max())
        weights: Floats = 1 / (1.0 + degrees)
        return weights


def awake_in(experiment: Experiment, round_: int) -> Bools:
    """Return which devices are awake in a round, shape (num_devices,)."""
    graph, num_devices = experiment.graph, experiment.devices
    if not (graph.sleep_share and experiment.links_change):
        return np.ones(num_devices, dtype=np.bool_)
    rng = stream(experiment.seed, Purpose.SLEEP, round_=round_ // graph.sleep_rounds)
    return rng.random(num_devices) >= graph.sleep_share


def _source(
    experiment: Experiment, places: Places, fixed: Iterable[tuple[int, int]], replay: Replay | None
) -> EdgeSource:
    graph, n, seed = experiment.graph, experiment.devices, experiment.seed
    match graph.kind:
        case "in_range":
            near = InRange(n, places, graph.range_m)
            return near if experiment.mobility.kind != "none" else Fixed(n, near.edges(0).ends)
        case "random_pairs":
            return RandomPairs(n, seed)
        case "exponential":
            return Exponential(n)
        case "random_neighbours":
            return RandomNeighbours(n, seed, graph.fanout)
        case "contacts":
            assert replay is not None
            return Meetings(n, Contacts(replay), np.array(list(fixed), dtype=np.intp).reshape(-1, 2))
        case _ if graph.has_edges_by_round:
            return CustomSource(experiment, places)
        case _:
            ends = np.array(list(fixed), dtype=np.intp).reshape(-1, 2)
            assert not (len(ends) and (graph.weights == "given" or graph.is_directed)), (
                "needs the given edges"
            )
            return Fixed(n, ends)
