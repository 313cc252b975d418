"""The contents of limits.md, which follow from the constants that the checks use."""

from collections.abc import Iterator

from coordinator.network.cells import MAX_LINE_CHARACTERS, MAX_TABLE_BYTES
from docgen.help_text import table
from hearsay.sweeps.points.axes import MAX_POINTS
from node.workloads.tables.cells import MAX_CELL_CHARACTERS
from node.workloads.tables.formats import MAX_SHEET_CELLS
from node.workloads.tables.parsing import MAX_NAME_CHARACTERS
from protocol.data.columns import MAX_CATEGORIES, MAX_COLUMNS
from protocol.data.labels import MAX_CLASSES
from protocol.experiment.base.limits import MAX_CLIENTS, MAX_DEVICES, MAX_ROUNDS
from protocol.experiment.checks.conflicts import MAX_PAIRED_DEVICES
from protocol.host.storage.decompression import DEFAULT_GIB, GIB, MAX_RATIO, VARIABLE
from protocol.host.storage.files import MAX_SMALL_BYTES

INTRODUCTION = """\
# Size limits

Hearsay refuses larger inputs with a message that names the limit. A run must also
[fit into memory](rules/speed.md), and [each setting](settings.md) has its own range."""
LIMITS = {
    "devices": f"{MAX_DEVICES:,}",
    "devices with a complete, expander or time-varying graph, sleep, a tree, a ring all-reduce, a policy, "
    "harvesting, an analog radio, interference or sensing by power": f"{MAX_PAIRED_DEVICES:,}",
    "clients (`data.clients`)": f"{MAX_CLIENTS:,}",
    "rounds": f"{MAX_ROUNDS:,}",
    "points of a sweep": f"{MAX_POINTS:,}",
    "size of an experiment file": f"{MAX_SMALL_BYTES // 2**20} MiB",
    "columns of a table": f"{MAX_COLUMNS:,}",
    "categories of a column": f"{MAX_CATEGORIES:,}",
    "classes with names": f"{MAX_CLASSES:,}",
    "cells of an xlsx sheet": f"{MAX_SHEET_CELLS:,}",
    "characters in a CSV cell": f"{MAX_CELL_CHARACTERS:,}",
    "characters in the name of a class, group or declared category": f"{MAX_NAME_CHARACTERS:,}",
    "size of a trace, or of a matrix of SNRs or losses": f"{MAX_TABLE_BYTES // GIB} GiB",
    "characters in a line of such a file, or of an edge list": f"{MAX_LINE_CHARACTERS:,}",
    "unpacked size of a compressed file": f"{DEFAULT_GIB} GiB, or {MAX_RATIO} times its size",
}
NOTES = f"""\
Above {MAX_PAIRED_DEVICES:,} devices, a plan also has no convergence bounds. `{VARIABLE}` raises the
unpacked size, which also holds for npz, Parquet, TIFF, traces and event logs. Reading a trace takes about
three to eight times its size in memory."""


def blocks() -> Iterator[str]:
    """Yield the paragraphs of the page."""
    yield INTRODUCTION
    yield table(["quantity", "at most"], map(list, LIMITS.items()))
    yield NOTES
