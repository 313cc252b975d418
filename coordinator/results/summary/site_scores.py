"""Tables with the scores of each device: of an evaluation (`rounds = 0`), and of `validation.verdict`."""

from typing import get_args

from rich.box import SIMPLE_HEAD
from rich.table import Table
from rich.text import Text

from coordinator.results.summary.fields import SummaryFields
from coordinator.results.summary.table_parts import HEADING, left_table, or_dash
from protocol.wire.class_counts import ROC_AUC
from protocol.wire.messages.validation import CONTINUED, OUTDONE, POOR, Candidate, metric_title, score_text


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


def verdict_tables(summary: SummaryFields) -> list[Table]:
    """Return a table for each metric of the verdicts."""
    tables = []
    caption = "* used by hearsay predict"
    if summary.final_rounds:
        caption += f", after {summary.final_rounds:,} further rounds on all rows"
    if any(verdict.is_continued for verdict in summary.verdicts.values()):
        caption += f"\n{CONTINUED}"
    if poor := [device for device, verdict in summary.verdicts.items() if verdict.is_poor]:
        caption += f"\ndevices {poor}: {POOR}"
    if outdone := [device for device, verdict in summary.verdicts.items() if verdict.is_outdone]:
        caption += f"\ndevices {outdone}: {OUTDONE}"
    if lacking := sorted(set(range(summary.devices)) - summary.verdicts.keys()):
        caption += f"\ndevices {lacking}: have withheld their verdict, or have none"
    for metric in dict.fromkeys(name for verdict in summary.verdicts.values() for name in verdict.scores):
        table = left_table(
            title=Text(f"Did joining help? Test {metric_title(metric)} of each device", "table.title"),
            box=SIMPLE_HEAD,
            collapse_padding=True,
            show_edge=False,
            pad_edge=False,
        )
        scored = {name for verdict in summary.verdicts.values() for name in verdict.scores.get(metric, {})}
        models = [name for name in get_args(Candidate) if name in scored]
        for name in ("device", "rows", *models):
            table.add_column(name, justify="right", no_wrap=True)
        table.add_column("joining")
        for device, verdict in summary.verdicts.items():
            scores = verdict.scores.get(metric, {})
            cells = [
                score_text(metric, scores.get(name)) + ("*" if name == verdict.in_use else " ")
                for name in models
            ]
            table.add_row(str(device), f"{verdict.num_test:,}", *cells, verdict.joining)
        tables.append(table)
    if tables:
        tables[-1].caption = Text(caption, "table.caption")
    return tables
