"""Settings that a graph with changing links rules out, and what else follows from it."""

from collections.abc import Iterator
from math import gcd

from protocol.experiment.sections.graph import ENDLESS_KINDS
from protocol.experiment.unchecked import UncheckedExperiment


def check_changing_graph(experiment: UncheckedExperiment) -> Iterator[str]:
    """Yield an error message for each value that a graph rules out, above all a changing one."""
    graph = experiment.graph
    if graph.weights == "given" and not graph.is_custom:
        yield (
            f"graph.weights = given: graph.kind = {graph.kind} has no weights of its own; name a function as "
            f"graph.kind, or set graph.file"
        )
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


def has_link_memories(experiment: UncheckedExperiment) -> bool:
    """Say whether a codec keeps a memory for each link, since no set of neighbours hears all frames.

    Neighbours that only sleep now and then can still share the memory of a broadcast.
    """
    broadcasts = experiment.radio.kind == "digital" and experiment.radio.cast == "broadcast"
    shares = broadcasts and not experiment.graph.has_edges_by_round
    return experiment.codec.has_memory and experiment.links_change and not shares


def is_endless(experiment: UncheckedExperiment) -> bool:
    """Say whether the graph also has edges for rounds after the last one of the run."""
    graph = experiment.graph
    follows_trace = graph.kind == "in_range" and experiment.mobility.kind not in ("none", "random_waypoint")
    return not graph.has_edges_by_round or (graph.kind in ENDLESS_KINDS and not follows_trace)
