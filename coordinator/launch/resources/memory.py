"""Whether a run with a pretrained model, a large graph or a long trace fits into the memory of this host."""

from math import pi

from coordinator.launch.resources.footprint import FORKED_BYTES, footprint, trace_bytes
from coordinator.launch.resources.workers import IN_WORKERS
from protocol.errors import BadInput
from protocol.experiment.base.trait import Trait
from protocol.experiment.checks.trace import trace_key
from protocol.experiment.checks.traits import needing
from protocol.experiment.experiment import Experiment
from protocol.experiment.workers import can_share_processes, worker_size
from protocol.host.cgroup import free_memory_bytes
from protocol.host.notes import note
from protocol.wire.node_calls import Survey

TOLERANCE = 4 / 3
"""Factor by which the estimate may be too high."""
LARGE_FLEET = 100
"""Devices from which a run suggests workers."""
LINK_BYTES = 1200
"""Memory of the coordinator for a link of the graph, measured on a complete graph."""


def require_memory(experiment: Experiment, survey: Survey) -> None:
    """Raise BadInput if the devices cannot fit; warn if they may not."""
    needed, free = footprint(experiment, survey).memory_bytes, free_memory_bytes()
    lighter = {"all": "model.train = lora", "lora": "model.train = head"}.get(experiment.model.train)
    line = (
        f"model.name = {experiment.model.name}: {experiment.devices} devices need about {needed / 1e9:.3g} "
        f"GB of memory, and {free / 1e9:.3g} GB are free; use fewer devices, a smaller training.batch_size, "
        f"or {lighter or 'a smaller model'}"
    )
    _require(needed, free, line)


def suggest_workers(experiment: Experiment) -> None:
    """Name the setting that saves the processes of a large fleet, if the experiment can use it."""
    is_large = worker_size(experiment) == 1 and experiment.devices >= LARGE_FLEET
    if is_large and can_share_processes(experiment) and not any(needing(experiment, Trait.OWN_PROCESS)):
        note(
            f"{experiment.devices} processes take about {experiment.devices * FORKED_BYTES / 1e9:.1f} GB "
            f"without their data; set {IN_WORKERS} for the same results with less memory and CPU time"
        )


def require_memory_for_trace(experiment: Experiment) -> None:
    """Raise BadInput if the devices' copies of a trace cannot fit; warn if they may not.

    This also holds for devices on other hosts, since their start messages wait here together.
    """
    if needed := experiment.devices * trace_bytes(experiment):
        free = free_memory_bytes()
        line = (
            f"{trace_key(experiment)}: each of the {experiment.devices} devices receives the whole trace, "
            f"which takes about {needed / 1e9:.3g} GB of memory, and {free / 1e9:.3g} GB are free; use "
            "fewer rounds, fewer devices (trace.devices), or a trace with fewer rows"
        )
        _require(needed, free, line)


def require_memory_for_graph(experiment: Experiment) -> None:
    """Raise BadInput if the graph cannot fit; warn if it may not.

    A graph consists of small objects. No allocation of them fails: the system kills the coordinator instead.
    """
    num_links, free = _expected_links(experiment), free_memory_bytes()
    needed = num_links * LINK_BYTES
    line = (
        f"graph.kind = {experiment.graph.kind}: {num_links:,} links among {experiment.devices:,} devices "
        f"need about {needed / 1e9:,.1f} GB of memory, and {free / 1e9:,.1f} GB are free; use fewer devices, "
        f"or a graph with fewer links"
    )
    _require(needed, free, line)


def _expected_links(experiment: Experiment) -> int:
    """Estimate the number of links without building the graph; a lower bound for other kinds than these."""
    n, graph = experiment.devices, experiment.graph
    pairs = n * (n - 1) // 2
    match "star" if experiment.aggregation.kind == "server" else graph.kind:
        case "complete":
            return pairs
        case "erdos_renyi":
            return round(graph.probability * pairs)
        case "geometric":  # the probability that two uniform points of a unit square are within r
            r = min(graph.radius_m / graph.area_m, 1.0)
            return round((pi * r**2 - 8 / 3 * r**3 + r**4 / 2) * pairs)
        case "watts_strogatz" | "expander":
            return n * graph.degree // 2
        case _:
            return n - 1


def _require(needed: int, free: int, line: str) -> None:
    if needed > TOLERANCE * free:
        raise BadInput(line)
    if needed > free:
        note(f"warning: {line}")
