"""What `hearsay bench latency` prints: the measured times, the bottleneck, and any prediction."""

import shlex
from collections.abc import Sequence
from itertools import pairwise
from math import inf, isnan, nan
from statistics import median

from rich import box
from rich.console import Console
from rich.table import Table
from rich.text import Text

from hearsay.bench.bottleneck import PARTS, bottleneck, channel_share, evaluation_share, share, slowest
from hearsay.bench.latency import PICTURE, Bench
from hearsay.bench.models import NAMES
from hearsay.bench.period import misses_checkpoints
from hearsay.bench.prediction import OVERLAP
from hearsay.bench.record import (
    BenchRecord,
    CaseRecord,
    Prediction,
    middle,
    over_limit,
    period_wall_s,
    step_wall_s,
)
from hearsay.bench.table import LOCK_MARK, LOCK_NOTE, Row, filled, milliseconds, or_dash, print_details
from hearsay.sweeps.analysis.grouping import differing
from protocol.experiment.files.toml_text import key_of
from protocol.wording import count, duration

MIN_CHECKPOINTS_SHARE = 0.005
"""Checkpoints get a column from this share of a round on, which is shown as 1 %."""
PERIOD_TITLE = "From round to round, with evaluations and checkpoints"
PREDICTION_NOTE = (
    "Each device and the coordinator have such a link, without losses, and a core like one of this host. "
    "Indented rows lack the computing of their change, and each change may affect the loss."
)


def print_bench(
    record: BenchRecord, made: Bench, console: Console, *, details: bool = False, typed: Sequence[str] = ()
) -> None:
    """Print a benchmark's results and output paths, and save its figure.

    `record` must have at least one case. `typed` holds the command-line arguments.
    """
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
    for refused in record.refused:
        console.print(Text(f"{refused.choice}: refused: {refused.reason}"))
    if any(case.bound_by_interpreter_lock for case in record.cases) and not details:
        console.print(Text(LOCK_NOTE))
    console.print()
    if not record.is_built_in:  # built-in cases have one step in a round, and nothing between rounds
        console.print(Text(PERIOD_TITLE), period_table(record))
        for note in _period_notes(record, made):
            console.print(Text(note))
        console.print()
    if record.link:
        console.print(Text(f"Predicted, not measured, for {record.link}"), prediction_table(record))
        console.print(Text(PREDICTION_NOTE))
    else:
        console.print(Text(sentence(record, made)))
    lines = [f"figure: {made.folder / PICTURE}", f"data: {made.record_file}"]
    if made.interrupt.count:
        num_done = sum(len(case.measurements) for case in record.cases)
        num_runs = len(made.request.cases) * made.request.repeats
        lines.append(f"interrupted: {num_done} of {num_runs} runs were finished and are kept")
    if record.link:
        lines += ["", *_comparison_by_score(record, typed), link_verdict(record)]
    console.print(Text("\n".join(lines)), soft_wrap=True)


def link_verdict(record: BenchRecord) -> str:
    """Return a sentence that names the fastest benchmark case on the given link, and its bottleneck.

    Cases are ranked by their time to the target score or, without a target, by their time per local step.
    """
    case = _fastest(record)
    unchanged, *changes = case.measurements[0].predictions
    traits = _traits(case)
    name = ", ".join(f"{key}={traits[key]}" for key in _varying(record) if traits.get(key))
    text = f"{milliseconds(step_wall_s(case))} ms per local step"
    if case.rounds_to_target:
        text = f"{duration(_target_wall_s(case))} to a score of {record.target:g}, at {text}"
    text = f"Fastest on this link: {name}, with {text}" if name else f"On this link: {text}"
    if record.target is not None and not case.rounds_to_target:
        text = f"No case has reached a score of {record.target:g}. {text}"
    text += f"; it is limited by {unchanged.limit}"
    if changes:
        best = min(changes, key=lambda one: one.period_wall_s)
        change = best.override if record.is_built_in else f"--set {best.override}"
        text += f"; {change} would save up to {1 - best.period_wall_s / unchanged.period_wall_s:.0%}"
    return f"{text}."


def _comparison_by_score(record: BenchRecord, typed: Sequence[str]) -> list[str]:
    """Return output lines that suggest `--target`, which compares cases by their time to reach a score."""
    scores = [score for case in record.cases if (score := case.measurements[0].score) is not None]
    if record.target is not None or len(record.cases) < 2:
        return []
    if record.is_built_in or not scores:
        return ["A fast round may learn less. For a file or a script, --target SCORE also compares that."]
    end = typed.index("--") if record.command else len(typed)
    own = [
        word
        for before, word in pairwise(("", *typed[:end]))
        if "--out" not in (before, word.partition("=")[0])
    ]
    command = shlex.join(
        ["hearsay", "bench", "latency", *own, "--target", f"{median(scores):.4g}", *typed[end:]]
    )
    return [
        "A fast round may learn less. To compare the cases by their time to a score, run:",
        f"  {command}",
    ]


def _fastest(record: BenchRecord) -> CaseRecord:
    return min(record.cases, key=lambda case: (_target_wall_s(case), step_wall_s(case)))


def _target_wall_s(case: CaseRecord) -> float:
    return (case.rounds_to_target or inf) * period_wall_s(case)


def _target_cell(record: BenchRecord, case: CaseRecord) -> Row:
    if record.target is None:
        return {}
    return {
        f"to {record.target:g}": duration(_target_wall_s(case)) if case.rounds_to_target else "not reached"
    }


def title(record: BenchRecord) -> str:
    """Return the title of the table, with what all cases have in common."""
    varying = _varying(record)
    first = _traits(record.cases[0])
    first |= {key_of(one): one for one in record.cases[0].case.settings}
    first["devices"] += " device" if first["devices"] == "1" else " devices"
    if record.is_built_in and first["params"] not in NAMES:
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
    where = ""
    if varying := _varying(record):
        where = f" {'in' if found.is_healthy else 'of'} the slowest case ({_label(case, varying)})"
    return f"{'Healthy' if found.is_healthy else 'Bottleneck'}{where}: {found.text}."


def _period_notes(record: BenchRecord, made: Bench) -> list[str]:
    """Return what the period and the projected time do and do not include."""
    experiments = made.request.experiments.values()
    notes = []
    if record.planned_rounds:
        notes.append("The projection includes the start-up; the command and its report add a few seconds.")
    if record.target is not None:
        notes.append(
            "The time to the score excludes the start-up, and ends with the first evaluation that reaches it"
            + ("; so the script must log its score regularly." if record.command else ".")
        )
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
        **{key_of(one): one.partition("=")[2] for one in case.settings},
        "processor": record.processor,
        "transport": record.labelled.transport + (LOCK_MARK if record.bound_by_interpreter_lock else ""),
        "radio": case.radio,
        "launcher": case.launcher,
    }


def _varying(record: BenchRecord) -> list[str]:
    traits = [_traits(case) for case in record.cases]
    return differing(traits)


def _label(case: CaseRecord, varying: list[str]) -> str:
    traits = _traits(case)
    if varying == ["devices"]:
        return f"{traits['devices']} devices"
    return ", ".join(traits.get(name, "-") for name in varying)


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
        | ({} if record.link else _target_cell(record, case))
        for case in record.cases
    ]
    return _table(record, rows, _labels(record))


def prediction_table(record: BenchRecord) -> Table:
    """Return a table of the predicted time per round of each benchmark case.

    Extra rows below the fastest case predict the effect of suggested changes to its settings.
    """
    rows, labels = [], []
    for case, label in zip(record.cases, _labels(record), strict=True):
        repeats: dict[str, list[Prediction]] = {}
        for measurement in case.measurements:
            for prediction in measurement.predictions:
                # Repeats may suggest other numbers of overlapped steps, which share a row.
                change = OVERLAP if prediction.override.startswith(OVERLAP) else prediction.override
                repeats.setdefault(change, []).append(prediction)
        for change, found in repeats.items():
            if change and case is not _fastest(record):  # the changes of all cases would hide the cases
                continue
            labels.append(f"  {found[-1].override}" if change else label or "unchanged")
            row = _period_cells(case, median(one.period_wall_s for one in found))
            row["link"] = f"{median(one.link_wall_s / one.period_wall_s for one in found):.0%}"
            row |= _total_cell(record, median(one.projected_wall_s or nan for one in found))
            to_target = _target_cell(record, case)
            rows.append(row | (dict.fromkeys(to_target, "") if change else to_target))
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
