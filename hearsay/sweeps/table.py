"""The table of a sweep: a row for each setting, with means and intervals over its seeds."""

from collections.abc import Mapping
from itertools import starmap

from rich.console import Console
from rich.table import Table
from rich.text import Text

from coordinator.results.summary.differences import shown as shown_choice
from coordinator.results.summary.summary import Summary
from coordinator.results.summary.table_parts import fitting_form, left_table, or_dash
from hearsay.sweeps.analysis.quantities import COSTS, costs_to_target, interval_note, measured_quantities
from hearsay.sweeps.points.folder import PICTURE, RECORD
from hearsay.sweeps.points.grid import describe, label
from hearsay.sweeps.points.intervals import Estimate, interval_text
from hearsay.sweeps.points.record import Cell, Numbers, PointRecord, SweepRecord
from hearsay.sweeps.recorder import SweepResult
from hearsay.sweeps.tuning import tuning_caption
from hearsay.terminal.wide_tables import fitted
from protocol.experiment.files.variants import KEY as VARIANT
from protocol.host.storage.run_files import TUNING
from protocol.wording import APART_NOTE, MARK

MAX_REASONS = 10
"""Most lines for the reasons of failed points, and for those of invalid points."""


def print_results(swept: SweepResult, console: Console) -> None:
    """Print the table of a sweep, reasons of failures, and the paths of figure and folder."""
    record = swept.record
    console.width = max(console.width, 0 if console.is_terminal else 160 if record.target is None else 240)
    console.print(*fitted(results_table(record), console.width, num_keys=len(_keys(record))))
    figure = f"no figure: {swept.no_picture}" if swept.no_picture else f"figure: {swept.folder / PICTURE}"
    lines = [*problem_lines(record), figure, f"sweep folder: {swept.folder}"]
    if record.tuning:
        lines.append(f"tuning runs: {swept.folder / TUNING}")
    if record.num_finished < len(record.points) or record.has_failures:
        lines.append(f"to resume, repeat the command with --out {swept.folder}")
    console.print("\n".join(lines), soft_wrap=True, highlight=False, markup=False)


def problem_lines(record: SweepRecord) -> list[str]:
    """Return the reasons of failed and invalid points, and the warnings of a sweep."""
    warnings = (f"warning: {warning}" for warning in (*record.reach_warnings, *record.warnings))
    return [*_reasons("FAILED", record.failed), *_reasons("INVALID", record.invalid), *warnings]


def _reasons(what: str, points: list[PointRecord]) -> list[str]:
    lines = [f"{what}: {describe(point.settings)}: {point.reason}" for point in points[:MAX_REASONS]]
    if len(points) > MAX_REASONS:
        lines.append(f"{what}: {len(points) - MAX_REASONS} more; their reasons are in {RECORD}")
    return lines


def results_table(record: SweepRecord) -> Table:
    """Return the table of all cells' means; quantities that no point has are left out."""
    table = left_table(
        title=f"{record.name}: {record.num_finished} of {len(record.points)} points finished",
        min_width=60,
        caption="\n".join(_captions(record)) or None,
    )
    keys = _keys(record)
    tuned_keys = record.tuning.keys if record.tuning else ()
    shown = measured_quantities(record)
    for key in keys:
        words = any(isinstance(cell.settings.get(key), str) for cell in record.cells)
        table.add_column(key, justify="left" if words else "right", overflow="fold")
    for key in tuned_keys:
        table.add_column(f"{key} (tuned)", justify="right", overflow="fold")
    has_candidates = VARIANT in keys or len({cell.num_candidates for cell in record.cells}) > 1
    has_candidates &= record.cells[0].num_candidates is not None
    if has_candidates:
        table.add_column("candidates", justify="right", overflow="fold")
    has_choices = any(cell.choices for cell in record.cells)
    if has_choices:
        table.add_column("automatic choices", overflow="fold")
    costs = costs_to_target(record)
    to_target = (f"{unit} to {record.target:g}" for unit in costs.values())
    for name in ("seeds", *(quantity.column for quantity in shown), *to_target):
        table.add_column(name, justify="right", overflow="fold")
    apart = record.conditions_apart
    for cell in record.cells:
        means = [_estimate_text(cell.estimates.get(quantity.name), quantity.form) for quantity in shown]
        means += [interval_text(cell.estimates.get(name), ".4g") for name in costs]
        mark = MARK * (describe(cell.settings) in apart)
        table.add_row(
            *(label(cell.settings.get(key, "-")) for key in keys),
            *(Text(label(cell.tuned.get(key, "-"))) for key in tuned_keys),
            *[str(cell.num_candidates)] * has_candidates,
            *[_choices(cell)] * has_choices,
            _count(cell),
            *(mean if mean == "-" else mean + mark for mean in means),
        )
    return table


def _keys(record: SweepRecord) -> list[str]:
    """Return the swept keys except the seed; a tuning run lacks those that only other variants tune."""
    return list(dict.fromkeys(key for cell in record.cells for key in cell.settings))


def runs_table(finished: Mapping[str, tuple[Summary, Numbers]], failed: Mapping[str, str]) -> Table:
    """Return a table with a row for each named run; failed: the reason of each run without results."""
    notes = [f"FAILED: {name}: {reason}" for name, reason in failed.items()]
    notes += [f"INVALID: {name}: {s.invalid_reason}" for name, (s, _) in finished.items() if not s.valid]
    table = left_table(caption="\n".join(notes) or None)
    table.add_column("run")
    scores = list(dict.fromkeys(summary.score.name for summary, _ in finished.values()))
    has_mean = any(summary.mean_model_metrics for summary, _ in finished.values())
    costs = [
        cost for cost in COSTS if any(getattr(one, cost.name) is not None for _, one in finished.values())
    ]
    for name in (*scores, *["averaged model"] * has_mean, *(cost.column for cost in costs)):
        table.add_column(name, justify="right")
    for name, (summary, numbers) in finished.items():
        values = [(numbers.score_mean if score == summary.score.name else None, ".4f") for score in scores]
        values += [(numbers.mean_model_score, ".4f")] * has_mean
        values += [(getattr(numbers, cost.name), cost.form) for cost in costs]
        table.add_row(name, *starmap(or_dash, values))
    return table


def _estimate_text(found: Estimate | None, form: str) -> str:
    return interval_text(found, fitting_form(found.mean, form) if found else form)


def _captions(record: SweepRecord) -> list[str]:
    captions = []
    if record.num_finished:
        captions.append(interval_note(cell.num_finished for cell in record.cells))
    if record.tuning:
        captions.append(tuning_caption(record.tuning.on))
    captions += record.omissions
    for attackers in sorted({point.attackers for point in record.points} - {()}):
        captions.append(f"scores exclude the Byzantine devices {list(attackers)}")
    finished = [point.numbers for point in record.points if point.numbers]
    if record.target is not None and any(one.mean_model_score is not None for one in finished):
        captions.append("in runs that evaluate the averaged model, the target applies to its score")
    if "tx_bytes_to_target" in costs_to_target(record):
        captions.append("bytes are those passed to sockets, and radio bytes those of transmitted packets")
    if record.target is not None and (short := sum(one.rounds_to_target is None for one in finished)):
        captions.append(
            f"runs that did not reach {record.target:g}: {short}; their rows show no costs to reach it"
        )
    if faulty := sum(not point.sound for point in record.points):
        captions.append(f"finished with lost devices, undelivered frames or invalid results: {faulty}")
    if record.conditions_apart:
        captions.append(APART_NOTE)
    return captions


def _choices(cell: Cell) -> Text:
    lines = (f"{key}={','.join(map(shown_choice, values))}" for key, values in cell.choices.items())
    return Text("\n".join(lines) or "-")


def _count(cell: Cell) -> str:
    missing = cell.num_finished < cell.num_points
    return f"{cell.num_finished} of {cell.num_points}" if missing else str(cell.num_finished)
