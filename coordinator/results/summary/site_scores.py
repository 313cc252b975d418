"""The table of an evaluation (`rounds = 0`), with one row for each device."""

from rich.table import Table

from coordinator.results.summary.fields import SummaryFields
from coordinator.results.summary.table_parts import HEADING, left_table, or_dash
from protocol.wire.class_counts import ROC_AUC


def site_table(summary: SummaryFields) -> Table:
    """Return the metrics of each device, and those of all together."""
    names = sorted(summary.metrics_mean, key=lambda name: name != summary.score.name)
    table = left_table(title=f"{summary.run_id}: evaluation" + ", INVALID" * (not summary.valid))
    for name in ("device", "test rows", *names):
        table.add_column(name.replace("_", " "), justify="right", overflow="fold")
    for device, rows in enumerate(summary.num_test_per_device):
        values = (or_dash(summary.metrics_per_device[device].get(name), ".4f") for name in names)
        table.add_row(str(device), or_dash(rows or None, ","), *values)
    table.add_section()
    table.add_row("all", "", *(or_dash(summary.metrics_mean[name], ".4f") for name in names), style=HEADING)
    if unpooled := [name.replace("_", " ") for name in names if name in (ROC_AUC, "f1")]:
        table.caption = f"{', '.join(unpooled)} of all: the mean of the devices, weighted by test rows"
    return table
