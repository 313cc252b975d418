"""The numbers of `hearsay table`: for each curve and value of a setting, the mean result of the seeds."""

from collections.abc import Sequence
from dataclasses import dataclass
from math import nan
from pathlib import Path

import numpy as np
import pandas as pd

from hearsay.sweeps.analysis.bands import spread
from hearsay.sweeps.analysis.curves import X_COLUMNS, Curves, Seed, read_curves
from hearsay.sweeps.analysis.labels import Renames, renamed
from hearsay.sweeps.analysis.notes import by_curves
from hearsay.sweeps.analysis.pairs import TableCell, paired_differences
from hearsay.sweeps.analysis.quantities import interval_note
from hearsay.sweeps.analysis.target import check_accuracy, costs_to, parse_target
from hearsay.sweeps.points.axes import SEED
from hearsay.sweeps.points.record import ToTarget
from protocol.errors import BadInput, nearest

SPREADS = {"std": "std", "seed": "half_width"}
"""For each value of `--band`, the column of the table that holds this spread."""
DIFFERENCE = "Δ"


@dataclass(frozen=True)
class Means:
    """A table of means over seeds."""

    frame: pd.DataFrame
    """One row per cell, with the columns that `hearsay.table` describes."""
    curves: Curves
    target: float | None
    notes: Sequence[str]
    """What a reader must know about the numbers, apart from the faults of runs."""


def read_means(
    folders: Sequence[Path],
    *,
    x: str,
    y: str,
    band: str,
    labels: Renames,
    target: str | None,
    against: str = "",
) -> Means:
    """Average the final results of runs over seeds; arguments as in `read_curves`. Raises BadInput.

    against: the variant or row from which to give differences.
    """
    if band not in SPREADS:
        raise BadInput(f"--band {band}: {nearest(band, SPREADS)}")
    if x in X_COLUMNS:
        raise BadInput(f"--x {x}: a table has final results; name a setting, or use --target for costs")
    score = parse_target(target)
    found = read_curves(folders, x=x, y=y, band=band, labels=labels)
    summaries = [seed.run.summary for _, seeds in found.rows for seed in seeds]
    check_accuracy(score, has_accuracy={one.score.name for one in summaries if one} == {"accuracy"})
    cells = []
    for name, seeds in found.rows:
        axes = {key: value for seed in seeds for key, value in seed.run.axes.items() if key != SEED}
        places = {seed.run.value(x) for seed in seeds}
        for place in [one for one in found.x_values if one in places] if x else [None]:
            own = [seed for seed in seeds if seed.run.value(x) == place]
            cells.append(TableCell(name, {} if place is None else {x: place}, axes, own))
    frame = pd.DataFrame(
        {"curve": cell.curve, **cell.axes, **cell.place, "metric": found.y, **_cell(cell.seeds, score)}
        for cell in cells
    )
    notes = [interval_note(frame["num_seeds"], band), found.result]
    if against:
        pairs = paired_differences(cells, against)
        differences = (_statistics(one.differences, "difference", "difference_") for one in pairs)
        frame = frame.join(pd.DataFrame(differences))
        frame["num_pairs"] = [len(one.differences) for one in pairs]
        frame["difference_faults"] = [_faults(one.seeds) for one in pairs]
        shown = renamed(against, labels)
        notes.append(f"{DIFFERENCE} is the difference from {shown}, paired by seed")
    if score is not None:
        notes.append(f"costs until the score first reaches {score:g} are given only if all seeds reach it")
        if found.target_models != found.models:
            notes.append(f"the target applies to {by_curves(found.target_models)}")
    return Means(frame, found, score, [*notes, *found.notes])


def _cell(seeds: Sequence[Seed], target: float | None) -> dict[str, object]:
    runs = [seed.run for seed in seeds if seed.trace]
    results = [seed.trace.over_devices[0, 0] for seed in seeds if seed.trace]
    cell: dict[str, object] = {**_statistics(results, "mean", ""), "num_seeds": len(runs)}
    cell["faults"] = _faults(seeds)
    if counts := [run.point.num_candidates for run in runs if run.point and run.point.num_candidates]:
        cell["num_candidates"] = max(counts)
    for run in runs[:1]:  # the seeds of a cell have the same settings
        cell |= {f"{key} (tuned)": value for key, value in run.tuned.items()}
    if target is not None:
        costs = [costs_to(target, run.folder) for run in runs]
        cell["num_reached"] = sum(cost is not None for cost in costs)
        for name in ToTarget._fields:
            # The mean of only those seeds that were fast enough would be too low.
            cell |= _statistics([getattr(cost, name, None) for cost in costs], name, f"{name}_")
    return cell


def _faults(seeds: Sequence[Seed]) -> str:
    return ", ".join(dict.fromkeys(fault for seed in seeds for fault in seed.faults))


def _statistics(values: Sequence[float | None], name: str, prefix: str) -> dict[str, float]:
    """Return the mean under a name, and both spreads with a prefix; all are NaN if any value is absent."""
    numbers = np.array(values or [nan], dtype=float)
    spreads = {prefix + column: spread(numbers, band) for band, column in SPREADS.items()}
    return {name: float(numbers.mean()), **spreads}
