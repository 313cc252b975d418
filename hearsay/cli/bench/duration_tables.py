"""The tables that say how long a run takes: on this host, and on the link of `--link`."""

from collections.abc import Callable, Collection, Iterable, Sequence
from math import isnan
from statistics import median

from rich import box
from rich.table import Table
from rich.text import Text

from coordinator.schedule.overlap import BETTER_MOMENTUM
from hearsay.cli.bench.bottleneck import channel_share, evaluation_share
from hearsay.cli.bench.cases import Case
from hearsay.cli.bench.prediction import OVERLAP
from hearsay.cli.bench.record import BenchRecord, CaseRecord, Prediction, middle
from hearsay.cli.bench.table import milliseconds
from protocol.wording import duration


def period_table(record: BenchRecord, key: str, label: Callable[[CaseRecord], str]) -> Table:
    """Return the measured period of each case; key is the header of the labels, and empty for one case."""
    has_evaluations = any(evaluation_share(case) for case in record.cases)
    headers = ["period\n(ms)", "per step\n(ms)", *["evaluation"] * has_evaluations]
    is_paced = any(one.channel_wall_s is not None for case in record.cases for one in case.measurements)
    headers += [*["channel"] * is_paced, *_total_header(record)]
    table = plain_table([key] if key else [], headers)
    for case in record.cases:
        period_s = middle(case, lambda m: m.usual_period_wall_s)
        cells = [label(case)] if key else []
        cells += [milliseconds(period_s), _per_step(case, period_s)]
        if has_evaluations:
            cells.append(f"{evaluation_share(case):.0%}")
        if is_paced:
            cells.append(f"{channel_share(case):.0%}")
        if record.planned_rounds:
            projected_s = middle(case, lambda m: m.projected_wall_s)
            cells.append("-" if isnan(projected_s) else duration(projected_s))
        table.add_row(*map(Text, cells))
    return table


def prediction_table(
    record: BenchRecord, key: str, label: Callable[[CaseRecord], str], high_momentum: Collection[Case] = ()
) -> Table:
    """Return the predicted period of each case, and below it those with other settings.

    high_momentum: the cases that should also lower their outer momentum if they overlap.
    """
    headers = ["period\n(ms)", "per step\n(ms)", "link", *_total_header(record)]
    table = plain_table([key], headers)
    for case in record.cases:
        repeats: dict[str, list[Prediction]] = {}
        for measurement in case.measurements:
            for prediction in measurement.predictions:
                # Repeats may suggest other numbers of overlapped steps, which share a row.
                change = OVERLAP if prediction.override.startswith(OVERLAP) else prediction.override
                repeats.setdefault(change, []).append(prediction)
        for found in repeats.values():
            override = found[-1].override
            if override.startswith(OVERLAP) and case.case in high_momentum:
                override += f"\n  {BETTER_MOMENTUM.replace(' ', '')}"
            period_s = median(one.period_wall_s for one in found)
            cells = [f"  {override}" if override else label(case) or "unchanged"]
            cells += [milliseconds(period_s), _per_step(case, period_s)]
            cells.append(f"{median(one.link_wall_s / one.period_wall_s for one in found):.0%}")
            if record.planned_rounds:
                cells.append(duration(median(one.projected_wall_s or 0.0 for one in found)))
            table.add_row(*map(Text, cells))
    return table


def plain_table(keys: Iterable[str], headers: Sequence[str]) -> Table:
    """Return an empty table with columns of text, and then columns of numbers."""
    table = Table(box=box.SIMPLE_HEAD, show_edge=False, pad_edge=False, collapse_padding=True)
    for key in keys:
        table.add_column(key, overflow="fold")
    for header in headers:
        table.add_column(header, justify="right", no_wrap=True)
    return table


def _total_header(record: BenchRecord) -> list[str]:
    rounds = record.planned_rounds
    return [f"{rounds:,} round{'s' * (rounds > 1)}\n(projected)"] if rounds else []


def _per_step(case: CaseRecord, period_s: float) -> str:
    return milliseconds(period_s / middle(case, lambda m: m.local_steps or None))
