"""What `hearsay bench latency` prints: the measured times, the bottleneck, and any prediction."""

from collections.abc import Callable, Collection, Iterable, Sequence
from functools import partial
from math import isnan
from statistics import median

from rich import box
from rich.console import Console
from rich.table import Table
from rich.text import Text

from hearsay.bench.bottleneck import (
    BETTER_MOMENTUM,
    PARTS,
    bottleneck,
    channel_share,
    evaluation_share,
    has_high_momentum,
    share,
    slowest,
)
from hearsay.bench.cases import Case
from hearsay.bench.latency import PICTURE, Bench
from hearsay.bench.period import misses_checkpoints
from hearsay.bench.prediction import OVERLAP
from hearsay.bench.record import BenchRecord, CaseRecord, Prediction, middle, over_limit
from hearsay.bench.table import LOCK_MARK, LOCK_NOTE, milliseconds, or_dash, print_details
from protocol.wording import count, duration

MIN_CHECKPOINTS_SHARE = 0.005
"""Checkpoints get a column from this share of a round on, which is shown as 1 %."""
PERIOD_TITLE = "From round to round, with evaluations and checkpoints"
PREDICTION_NOTE = (
    "The link is lossless, and computing takes as long as on this host. Another codec also computes longer, "
    "and each change may affect the loss. Overlap only as many steps as an exchange lasts on your devices."
)


def print_bench(record: BenchRecord, made: Bench, console: Console, *, details: bool = False) -> None:
    """Draw and print a record with at least one case, and name the files that were written."""
    from hearsay.bench.figure import draw  # loads matplotlib: only after the measurement

    draw(record, made.folder / PICTURE)
    if details:
        print_details(record, console)
        console.print()
    else:
        for warning in record.warnings:
            console.print(Text(warning))
    cores = f", {count(record.environment.num_cores, 'core')}" if made.launcher.starts_devices else ""
    console.print(Text(title(record) + cores), answer_table(record))
    if any(case.bound_by_interpreter_lock for case in record.cases) and not details:
        console.print(Text(LOCK_NOTE))
    console.print()
    varying = _varying(record)
    label = partial(_label, varying=varying)
    if not record.is_built_in:  # built-in cases have one step in a round, and nothing between rounds
        console.print(Text(PERIOD_TITLE), period_table(record, ", ".join(varying), label))
        for note in _period_notes(record, made):
            console.print(Text(note))
        console.print()
    console.print(Text(sentence(record, made)))
    if record.link:
        heading = f"Predicted, not measured, for {record.link}"
        console.print()
        high_momentum = [case for case, one in made.request.experiments.items() if has_high_momentum(one)]
        console.print(Text(heading), prediction_table(record, ", ".join(varying), label, high_momentum))
        console.print(Text(PREDICTION_NOTE))
    lines = [f"figure: {made.folder / PICTURE}", f"data: {made.record_file}"]
    if made.interrupt.count:
        num_done = sum(len(case.measurements) for case in record.cases)
        num_runs = len(made.request.cases) * made.request.repeats
        lines.append(f"interrupted: {num_done} of {num_runs} runs were finished and are kept")
    console.print(Text("\n".join(lines)), soft_wrap=True)


def title(record: BenchRecord) -> str:
    """Return the title of the table, with what all cases have in common."""
    varying = _varying(record)
    first = _traits(record.cases[0])
    first["devices"] += " device" if first["devices"] == "1" else " devices"
    if record.is_built_in and first["params"] != "quickstart":
        first["params"] += " parameters"
    first["radio"] += " radio"
    first["launcher"] = "in containers" if first["launcher"] == "compose" else ""
    common = [value for name, value in first.items() if value and name not in varying]
    return f"Wall-clock time of a round: {', '.join(common)}" if common else "Wall-clock time of a round"


def answer_table(record: BenchRecord) -> Table:
    """Return a table with a row for each case, which begins with the traits in which the cases differ."""
    varying = _varying(record)
    parts = dict(PARTS)
    if all(share(case, PARTS["checkpoints"]) < MIN_CHECKPOINTS_SHARE for case in record.cases):
        del parts["checkpoints"]
    headers = ["median\n(ms)", "p95\n(ms)", *parts]
    if record.is_built_in:
        is_on_gpus = any(case.case.needs_gpus for case in record.cases)
        headers.append("vs CPU\nbaseline" if is_on_gpus else "vs\nbaseline")
    table = plain_table([", ".join(varying)] if varying else [], headers)
    for case in record.cases:
        cells = [_label(case, varying)] if varying else []
        cells.append(milliseconds(middle(case, lambda m: m.all_devices.round.p50)))
        cells.append(milliseconds(middle(case, lambda m: m.all_devices.round.p95)))
        cells += [f"{share(case, stages):.0%}" for stages in parts.values()]
        if record.is_built_in:
            cells.append(or_dash(over_limit(record, case, "baseline_wall_s"), ".2f"))
        table.add_row(*map(Text, cells))
    return table


def sentence(record: BenchRecord, made: Bench) -> str:
    """Return the sentence on the bottleneck of the slowest case."""
    case = slowest(record)
    num_cores = record.environment.num_cores if made.launcher.starts_devices else None
    found = bottleneck(case, made.request.experiments[case.case], num_cores, is_built_in=record.is_built_in)
    where = " on this host" if record.link else ""
    if varying := _varying(record):
        where = f" {'in' if found.is_healthy else 'of'} the slowest case ({_label(case, varying)}){where}"
    return f"{'Healthy' if found.is_healthy else 'Bottleneck'}{where}: {found.text}."


def _period_notes(record: BenchRecord, made: Bench) -> list[str]:
    """Return what the period and the projected time do and do not include."""
    experiments = made.request.experiments.values()
    notes = []
    if record.planned_rounds:
        notes.append("The projection includes the start-up; the command and its report add a few seconds.")
    if any(misses_checkpoints(one, record.rounds) for one in experiments):
        notes.append("No checkpoint was due in the measured rounds; raise --rounds to include one.")
    if record.planned_rounds and any(
        one.training.is_fitted or one.validation.is_on or one.budget.limited for one in experiments
    ):
        notes.append("Validation, budgets or a fitted number of rounds may end the run earlier.")
    if any(one.has_verdict and one.rounds < (record.planned_rounds or 0) for one in experiments):
        notes.append("The projection lacks most of the training for validation.verdict, which may double it.")
    return notes


def _traits(record: CaseRecord) -> dict[str, str]:
    case = record.case
    return {
        "devices": str(case.devices),
        "params": case.params,
        "method": case.method,
        "processor": record.processor,
        "transport": record.labelled.transport + (LOCK_MARK if record.bound_by_interpreter_lock else ""),
        "radio": case.radio,
        "launcher": case.launcher,
    }


def _varying(record: BenchRecord) -> list[str]:
    traits = [_traits(case) for case in record.cases]
    return [name for name in traits[0] if len({one[name] for one in traits}) > 1]


def _label(case: CaseRecord, varying: list[str]) -> str:
    traits = _traits(case)
    if varying == ["devices"]:
        return f"{traits['devices']} devices"
    return ", ".join(traits[name] for name in varying)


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
