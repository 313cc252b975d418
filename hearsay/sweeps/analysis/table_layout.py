"""Lays out a table of means for a reader: heads with units, and numbers with common decimals."""

from collections.abc import Sequence
from dataclasses import dataclass
from math import floor, isfinite, log10

import pandas as pd

from hearsay.sweeps.analysis.headings import column_heading, heading
from hearsay.sweeps.analysis.means import SPREADS, Means
from hearsay.sweeps.analysis.notes import DIVERGED
from hearsay.sweeps.points.grid import label
from protocol.experiment.files.explain import title_of

COSTS = {
    "rounds_to_target": ("Rounds", 1),
    "bytes_to_target": ("Sent (MB)", 1e-6),
    "air_s_to_target": ("Simulated time (s)", 1),
    "joules_to_target": ("Energy (J)", 1),
}
"""The head of each cost, and the factor to its unit."""
MAX_DECIMALS = 6
EMPTY = "–"
MARK = "†"


@dataclass(frozen=True)
class Layout:
    """The texts of a table. Its first column has the labels, and all others have numbers."""

    caption: str
    head: Sequence[str]
    rows: Sequence[Sequence[str]]
    span: str
    """A second head above the last columns; empty if there is none."""
    num_spanned: int
    notes: str


def lay_out(means: Means) -> Layout:
    """Return a table with a column for each value of x; with a target, each value has a row instead."""
    frame = means.frame
    found = means.curves
    quantity = column_heading(found.y)
    setting = heading(title_of(found.x))
    results = _numbers(frame["mean"], frame[SPREADS[found.band]])
    for number, (faults, num_seeds) in enumerate(zip(frame["faults"], frame["num_seeds"], strict=True)):
        if results[number] == EMPTY and num_seeds:
            results[number] = DIVERGED if DIVERGED in faults else "not finite"
        results[number] += MARK * bool(faults)
    is_wide = bool(found.x) and means.target is None
    if is_wide and frame["num_seeds"].nunique() > 1:
        results = [f"{text} ({count})" for text, count in zip(results, frame["num_seeds"], strict=True)]
    cells = frame.assign(result=results, curve=frame["curve"].replace("", "all runs"))
    name = heading(found.title) or ("Method" if "variant" in frame else "Runs")
    if is_wide:
        columns, spanned = _wide_columns(cells, found.x, name)
        span = setting
    else:
        columns = {name: list(cells["curve"])}
        if found.x:
            columns[setting] = list(map(label, cells[found.x]))
        if "num_candidates" in cells:
            columns["Candidates"] = [_counts([count]) for count in cells["num_candidates"]]
        columns["Seeds"] = list(map(str, cells["num_seeds"]))
        columns[quantity] = results
        spanned = {} if means.target is None else _cost_columns(cells, SPREADS[found.band])
        span = "" if means.target is None else f"To a score of {means.target:g}"
    notes = list(means.notes)
    if is_wide and frame["num_seeds"].nunique() > 1:
        notes.insert(1, "the number of seeds is in parentheses")
    if found.faults:
        notes[-len(found.faults)] = f"{MARK} {notes[-len(found.faults)]}"
    rows = list(zip(*columns.values(), *spanned.values(), strict=True))
    caption = f"{quantity} versus {setting if setting[:2].isupper() else title_of(found.x)}"
    text = "; ".join(notes)
    sentence = f"{text[0].upper()}{text[1:]}."
    return Layout(caption if found.x else quantity, [*columns, *spanned], rows, span, len(spanned), sentence)


def _wide_columns(
    cells: pd.DataFrame, x: str, name: str
) -> tuple[dict[str, list[str]], dict[str, list[str]]]:
    """Return the columns that describe each curve, and a column of results for each value of x."""
    curves = [curve for _, curve in cells.groupby("curve", sort=False)]
    columns = {name: [curve["curve"].iloc[0] for curve in curves]}
    if "num_candidates" in cells:
        columns["Candidates"] = [_counts(list(curve["num_candidates"])) for curve in curves]
    results = [dict(zip(curve[x], curve["result"], strict=True)) for curve in curves]
    places = sorted(set(cells[x]))
    return columns, {label(place): [one.get(place, EMPTY) for one in results] for place in places}


def _cost_columns(cells: pd.DataFrame, spread: str) -> dict[str, list[str]]:
    reached = zip(cells["num_reached"], cells["num_seeds"], strict=True)
    columns = {"Reached": [f"{count} of {num_seeds}" for count, num_seeds in reached]}
    for name, (head, factor) in COSTS.items():
        if cells[name].notna().any():
            texts = _numbers(
                factor * cells[name], factor * cells[f"{name}_{spread}"], name.startswith("rounds")
            )
            columns[head] = texts
    return columns


def _counts(counts: Sequence[float]) -> str:
    return ", ".join(f"{count:.0f}" for count in sorted(set(filter(isfinite, counts)))) or EMPTY


def _numbers(means: "pd.Series[float]", spreads: "pd.Series[float]", is_count: bool = False) -> list[str]:
    """Write means with their spreads and with common decimals; very large or small ones get a power of ten.

    The smallest mean has three significant digits, or four if a spread would otherwise be rounded to zero.
    """
    sizes = [abs(mean) for mean in means if isfinite(mean) and mean] or [1]
    decimals = max(0, 2 - floor(log10(min(sizes))))
    decimals += any(0.05 < spread * 10**decimals < 0.5 for spread in spreads)
    is_plain = decimals <= MAX_DECIMALS and max(sizes) < 10**MAX_DECIMALS
    decimals = 1 if is_count else decimals if is_plain else 2
    texts = []
    for mean, spread in zip(means, spreads, strict=True):
        if not isfinite(mean):
            texts.append(EMPTY)
            continue
        power = 0 if is_plain or not mean else floor(log10(abs(mean)))
        text = " ± ".join(f"{one / 10.0**power:.{decimals}f}" for one in (mean, spread) if isfinite(one))
        if power:
            text = f"({text})e{power}" if isfinite(spread) else f"{text}e{power}"
        texts.append(text)
    return texts
