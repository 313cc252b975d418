"""Processor cycles of compression, for ledgers and plans. Plain number formats are taken as free."""

from collections.abc import Iterable

from protocol.experiment.base.codec_specs import COMPRESSING_KINDS
from protocol.experiment.checks.changing import has_link_memories
from protocol.experiment.experiment import Experiment
from protocol.experiment.participation import max_clients
from protocol.wire.codecs.codec import Chunk, Layout
from protocol.wire.messages.from_coordinator import TreePosition


def coding_cycles(experiment: Experiment, layout: Layout, num_neighbours: int) -> float:
    """Return the cycles of a gossip step or a server's round; they count even if no frame arrives."""
    layout = layout.coded
    if not num_neighbours or layout.kind not in COMPRESSING_KINDS:
        return 0.0
    has_server = experiment.aggregation.kind == "server"
    if has_server:
        num_neighbours = min(num_neighbours, max_clients(experiment))
    if has_server or has_link_memories(experiment):
        return num_neighbours * layout.num_operations(1) / experiment.device.flops_per_cycle
    return layout.num_operations(num_neighbours) / experiment.device.flops_per_cycle


def tree_coding_cycles(experiment: Experiment, chunks: Iterable[Chunk], place: TreePosition) -> float:
    """Return the cycles of a round in a tree: each chunk is compressed once, and read from each link."""
    num_links = len(place.children) + (place.parent is not None)
    return sum(coding_cycles(experiment, chunk.layout, num_links) for chunk in chunks)
