"""Kinds of graphs whose links change from round to round, and the settings that they rule out."""

from __future__ import annotations

from collections.abc import Iterator
from math import gcd
from typing import TYPE_CHECKING, Literal, get_args

if TYPE_CHECKING:  # an Experiment checks itself with this module when it is built
    from protocol.experiment.experiment import Experiment

ChangingKind = Literal["in_range", "random_pairs", "exponential", "random_neighbours", "contacts"]
CHANGING_KINDS: tuple[str, ...] = get_args(ChangingKind)
ENDLESS_KINDS = ("in_range", "random_pairs", "exponential", "random_neighbours")
"""Those that also have edges for rounds after the last one of a run."""
DIRECTED_KINDS = ("exponential", "random_neighbours")


def check_changing_graph(experiment: Experiment) -> Iterator[str]:
    """Yield an error message for each value that a changing graph rules out."""
    graph = experiment.graph
    if not experiment.links_change:
        return
    if graph.kind == "random_neighbours" and graph.fanout >= experiment.devices:
        yield f"graph.fanout = {graph.fanout}: must be below the {experiment.devices} devices"
    codec, period = experiment.codec, max(experiment.devices - 1, 1).bit_length()
    if (
        graph.kind == "exponential"
        and codec.parameters == "turns"
        and period
        and gcd(codec.turns, period) > 1
    ):
        yield (
            f"codec.turns = {codec.turns}: graph.kind = exponential repeats after {period} rounds, so some "
            f"parameters would never reach all devices; use a number without a common divisor, such as "
            f"{period + 1}"
        )
    if graph.weights == "uniform":
        yield (
            "graph.weights = uniform: needs a regular graph, and the degrees of this one change; use "
            "metropolis or max_degree"
        )


def has_link_memories(experiment: Experiment) -> bool:
    """Say whether a codec keeps a memory for each link, since no set of neighbours hears all frames.

    Neighbours that only sleep now and then can still share the memory of a broadcast.
    """
    broadcasts = experiment.radio.kind == "digital" and experiment.radio.cast == "broadcast"
    shares = broadcasts and not experiment.graph.has_edges_by_round
    return experiment.codec.has_memory and experiment.links_change and not shares


def is_endless(experiment: Experiment) -> bool:
    """Say whether the graph also has edges for rounds after the last one of the run."""
    graph = experiment.graph
    follows_trace = graph.kind == "in_range" and experiment.mobility.kind == "trace"
    return not graph.has_edges_by_round or (graph.kind in ENDLESS_KINDS and not follows_trace)
