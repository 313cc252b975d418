"""What `hearsay bench latency` prints: the measured times, the bottleneck, and any prediction."""

from collections.abc import Sequence
from math import isnan, nan
from statistics import median

from rich import box
from rich.console import Console
from rich.table import Table
from rich.text import Text

from hearsay.bench.bottleneck import PARTS, bottleneck, channel_share, evaluation_share, share, slowest
from hearsay.bench.latency import PICTURE, Bench
from hearsay.bench.period import misses_checkpoints
from hearsay.bench.prediction import OVERLAP
from hearsay.bench.record import BenchRecord, CaseRecord, Prediction, middle, over_limit
from hearsay.bench.table import LOCK_MARK, LOCK_NOTE, Row, filled, milliseconds, or_dash, print_details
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
    if not record.is_built_in:  # built-in cases have one step in a round, and nothing between rounds
        console.print(Text(PERIOD_TITLE), period_table(record))
        for note in _period_notes(record, made):
            console.print(Text(note))
        console.print()
    console.print(Text(sentence(record, made)))
    if record.link:
        console.print()
        console.print(Text(f"Predicted, not measured, for {record.link}"), prediction_table(record))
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
    has_checkpoints = any(share(case, PARTS["checkpoints"]) >= MIN_CHECKPOINTS_SHARE for case in record.cases)
    parts = [part for part in PARTS if has_checkpoints or part != "checkpoints"]
    baseline = "vs CPU\nbaseline" if any(case.case.needs_gpus for case in record.cases) else "vs\nbaseline"
    rows = [
        {
            "median\n(ms)": milliseconds(middle(case, lambda m: m.all_devices.round.p50)),
            "p95\n(ms)": milliseconds(middle(case, lambda m: m.all_devices.round.p95)),
            **{part: f"{share(case, PARTS[part]):.0%}" for part in parts},
            baseline: or_dash(over_limit(record, case, "baseline_wall_s"), ".2f"),
        }
        for case in record.cases
    ]
    return _table(record, rows, _labels(record))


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


def _labels(record: BenchRecord) -> list[str]:
    varying = _varying(record)
    return [_label(case, varying) for case in record.cases]


def period_table(record: BenchRecord) -> Table:
    """Return the measured period of each case."""
    rows = [
        _period_cells(case, middle(case, lambda m: m.usual_period_wall_s))
        | {"evaluation": or_dash(evaluation_share(case) or None, ".0%")}
        | {"channel": or_dash(channel_share(case) or None, ".0%")}
        | _total_cell(record, middle(case, lambda m: m.projected_wall_s))
        for case in record.cases
    ]
    return _table(record, rows, _labels(record))


def prediction_table(record: BenchRecord) -> Table:
    """Return the predicted period of each case, and below it those with other settings."""
    rows, labels = [], []
    for case, label in zip(record.cases, _labels(record), strict=True):
        repeats: dict[str, list[Prediction]] = {}
        for measurement in case.measurements:
            for prediction in measurement.predictions:
                # Repeats may suggest other numbers of overlapped steps, which share a row.
                change = OVERLAP if prediction.override.startswith(OVERLAP) else prediction.override
                repeats.setdefault(change, []).append(prediction)
        for change, found in repeats.items():
            labels.append(f"  {found[-1].override}" if change else label or "unchanged")
            row = _period_cells(case, median(one.period_wall_s for one in found))
            row["link"] = f"{median(one.link_wall_s / one.period_wall_s for one in found):.0%}"
            rows.append(row | _total_cell(record, median(one.projected_wall_s or nan for one in found)))
    return _table(record, rows, labels)


def _table(record: BenchRecord, rows: Sequence[Row], labels: Sequence[str]) -> Table:
    """Return a table whose rows begin with labels, which may fold; its numbers do not."""
    key = ", ".join(_varying(record))
    table = Table(box=box.SIMPLE_HEAD, show_edge=False, pad_edge=False, collapse_padding=True)
    filled(table, [{key: label} | row for label, row in zip(labels, rows, strict=True)], left=[key])
    for column in table.columns:
        column.overflow, column.no_wrap = "fold", column.header != key
    return table


def _period_cells(case: CaseRecord, period_s: float) -> Row:
    step_s = period_s / middle(case, lambda m: m.local_steps or None)
    return {"period\n(ms)": milliseconds(period_s), "per step\n(ms)": milliseconds(step_s)}


def _total_cell(record: BenchRecord, total_s: float) -> Row:
    header = f"{count(record.planned_rounds or 0, 'round')}\n(projected)"
    return {header: "-" if isnan(total_s) else duration(total_s)}
