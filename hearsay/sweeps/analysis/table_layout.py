"""Lays out a table of means for a reader: headings with units, and rounded numbers."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from math import isfinite

import pandas as pd

from hearsay.sweeps.analysis.curves import Curves
from hearsay.sweeps.analysis.headings import heading, y_heading
from hearsay.sweeps.analysis.means import DIFFERENCE, SPREADS, Means
from hearsay.sweeps.points.grid import label
from hearsay.sweeps.points.intervals import Estimate, interval_text
from protocol.experiment.files.explain import title_of
from protocol.wording import MARK

COSTS = {
    "rounds": "Rounds",
    "bytes": "Sockets (MB)",
    "tx_bytes": "Radio (MB)",
    "air_s": "Time (s)",
    "joules": "Energy (J)",
}
COUNTS = {
    "Seeds": "",
    "Candidates": "candidates in each row: {}",
    "Reached": "seeds that reach the score in each row: {}",
}
"""Columns that a table with a target omits if they are constant, and the note that replaces each."""
EMPTY = "\N{EN DASH}"


@dataclass(frozen=True)
class Layout:
    """The texts of a table, by the headings of its columns; the first column has the labels."""

    caption: str
    left: Mapping[str, Sequence[str]]
    right: Mapping[str, Sequence[str]]
    span: str
    """The common heading of the right columns."""
    notes: str

    @property
    def rows(self) -> list[tuple[str, ...]]:
        """The headings, and then the cells of each row."""
        return [(*self.left, *self.right), *zip(*self.left.values(), *self.right.values(), strict=True)]


def lay_out(means: Means) -> Layout:
    """Return a table with a column for each value of x; with a target, each value has a row instead."""
    found = means.curves
    quantity = y_heading(found)
    setting = heading(title_of(found.x))
    is_wide = bool(found.x) and means.target is None
    shows_seeds = is_wide and means.frame["num_seeds"].nunique() > 1
    cells = means.frame.assign(result=_results(means.frame, found, shows_seeds=shows_seeds))
    if "num_pairs" in cells:
        lacks_pairs = any((cells["num_pairs"] > 0) & (cells["num_pairs"] != cells["num_seeds"]))
        differences = _differences(cells, found, shows_seeds=shows_seeds or lacks_pairs)
        cells[DIFFERENCE] = differences["result"]
        shows_seeds |= lacks_pairs
        cells = pd.concat([cells, differences]) if is_wide else cells.fillna({DIFFERENCE: EMPTY})
    rows = [row for _, row in cells.groupby("curve" if is_wide else cells.index, sort=False)]
    name = heading(found.title) or ("Method" if "variant" in cells else "Runs")
    left = {name: [row["curve"].iloc[0] or "all" for row in rows]}
    if "num_candidates" in cells:
        counts = (sorted(set(row["num_candidates"].dropna())) for row in rows)
        left["Candidates"] = [", ".join(map(label, own)) or EMPTY for own in counts]
    if is_wide:
        results = [dict(zip(row[found.x], row["result"], strict=True)) for row in rows]
        right = {label(x): [row.get(x, EMPTY) for row in results] for x in found.x_values}
    else:
        left |= {setting: list(map(label, cells[found.x]))} if found.x else {}
        left |= {"Seeds": list(map(str, cells["num_seeds"])), quantity: list(cells["result"])}
        left |= {DIFFERENCE: list(cells[DIFFERENCE])} if "num_pairs" in cells else {}
        right = {} if means.target is None else _costs(cells, SPREADS[found.band])
    notes = [*means.notes, *["the number of seeds is in parentheses"] * shows_seeds]
    for head, meaning in COUNTS.items() if means.target is not None else ():
        columns = left if head in left else right
        if len(set(columns.get(head, ()))) == 1 and len(right) > 1:
            notes.append(meaning.format(columns.pop(head)[0]))
    text = "; ".join([*filter(None, notes), *(f"{MARK} {fault}" for fault in found.faults)])
    caption = f"{quantity} versus {setting if setting[:2].isupper() else title_of(found.x)}"
    span = setting if means.target is None else f"To a score of {means.target:g}"
    return Layout(caption if found.x else quantity, left, right, span, f"{text[0].upper()}{text[1:]}.")


def _differences(cells: pd.DataFrame, found: Curves, *, shows_seeds: bool) -> pd.DataFrame:
    """Return the cells that have a baseline, with their signed differences as results."""
    spread = SPREADS[found.band]
    paired = cells[cells["num_pairs"] > 0].copy()
    paired[["mean", spread, "num_seeds"]] = paired[["difference", f"difference_{spread}", "num_pairs"]]
    paired["faults"] = paired["difference_faults"]
    texts = zip(_results(paired, found, shows_seeds=shows_seeds), paired["mean"] > 0, strict=True)
    results = ["+" * is_positive + text for text, is_positive in texts]
    return paired.assign(curve=f"{DIFFERENCE} " + paired["curve"], result=results)


def _results(frame: pd.DataFrame, found: Curves, *, shows_seeds: bool) -> list[str]:
    """Return each mean with its spread, and with a mark if one of its runs has a fault."""
    spreads = frame[SPREADS[found.band]]
    texts = _numbers(frame["mean"], spreads)
    if found.y.endswith("accuracy"):  # common decimals are easier to compare
        decimals = 4 if spreads.between(1e-9, 1e-3).any() else 3
        pairs = zip(frame["mean"], spreads, strict=True)
        texts = [" ± ".join(f"{one:.{decimals}f}" for one in pair if isfinite(one)) for pair in pairs]
    results = []
    for text, cell in zip(texts, frame.to_dict("records"), strict=True):
        absent = "diverged" if "diverged" in cell["faults"] else EMPTY
        seeds = f" ({cell['num_seeds']})" if shows_seeds else ""
        results.append((text if isfinite(cell["mean"]) else absent) + MARK * bool(cell["faults"]) + seeds)
    return results


def _costs(cells: pd.DataFrame, spread: str) -> dict[str, list[str]]:
    columns = {"Reached": list(map(str, cells["num_reached"]))}
    for name, head in COSTS.items():
        cost = f"{name}_to_target"
        unit = 1e6 if name.endswith("bytes") else 1
        has_radio = name == "bytes" and cells["tx_bytes_to_target"].count() == cells[cost].count()
        if cells[cost].notna().any() and not has_radio:
            texts = _numbers(cells[cost] / unit, cells[f"{cost}_{spread}"] / unit)
            marks = cells[cost].notna() & (cells["faults"] != "")
            columns[head] = [text + MARK * is_marked for text, is_marked in zip(texts, marks, strict=True)]
    return columns


def _numbers(means: Iterable[float], spreads: Iterable[float]) -> list[str]:
    return [
        interval_text(Estimate(mean, spread if isfinite(spread) else None, 0)) if isfinite(mean) else EMPTY
        for mean, spread in zip(means, spreads, strict=True)
    ]
