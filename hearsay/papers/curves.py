"""Figures of a page: means with intervals over seeds, and lines for theoretical values."""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import TypeAlias

import numpy as np
import numpy.typing as npt
from matplotlib import rc
from matplotlib.axes import Axes
from matplotlib.figure import Figure
from matplotlib.rcsetup import cycler

import hearsay
from coordinator.results.figures.drawing import (
    COLOURS,
    INK,
    PALE,
    RED,
    default_style,
    draw_means,
    dress,
    label_rows,
    line_style,
    ticks_at,
)

__all__ = ["INK", "PALE", "RED", "dress", "ticks_at"]  # passed on to the comparisons

Floats: TypeAlias = npt.NDArray[np.float64]
FAR_RIGHT = 0.6
"""Share of a panel's width beyond which a label is placed to the left of its line."""
DOTS_APART = 0.26
"""Distance between the series of one label; labels are 1 apart."""


@dataclass(frozen=True)
class Curve:
    """Means with intervals over x; None where nothing was measured."""

    label: str
    x: Sequence[float]
    estimates: Sequence[hearsay.Estimate | None]


@contextmanager
def page_style() -> Iterator[None]:
    """Draw with the colours and legends of all figures."""
    with default_style():
        rc("axes", prop_cycle=cycler(color=COLOURS))
        rc("legend", frameon=False, fontsize=8, handlelength=3)
        yield


def panels(number: int, *, height: float = 3.9) -> tuple[Figure, list[Axes]]:
    """Create a figure with panels side by side."""
    figure = Figure(figsize=(max(5.6 * number, 7.2), height), dpi=130, layout="constrained")
    return figure, list(figure.subplots(1, number, squeeze=False).flat)


def draw_curves(axes: Axes, curves: Sequence[Curve]) -> None:
    """Draw means as lines with markers, and their intervals as bars."""
    for number, curve in enumerate(curves):
        mean, half = columns(curve.estimates)
        style = line_style(number) | {"label": curve.label}
        draw_means(axes, curve.x, mean, (mean - half, mean + half), style, bars=True)


def columns(estimates: Sequence[hearsay.Estimate | None]) -> tuple[Floats, Floats]:
    """Return means and half widths; nan if there is no mean, 0 if there is no interval."""
    mean = np.array([np.nan if one is None else one.mean for one in estimates])
    half = np.array([0.0 if one is None or one.half_width is None else one.half_width for one in estimates])
    return mean, half


def mark(axes: Axes, x: float, text: str, *, colour: str = INK) -> None:
    """Draw a vertical line, with its label at the top of the panel, on the side with more space."""
    axes.axvline(x, color=colour, linewidth=1.1, linestyle=(0, (2, 2)), zorder=2)
    across, _ = axes.transAxes.inverted().transform(axes.transData.transform((x, axes.get_ylim()[0])))
    is_left = across < FAR_RIGHT
    axes.annotate(
        text,
        (x, 0.99),
        (4 if is_left else -4, 0),
        xycoords=("data", "axes fraction"),
        textcoords="offset points",
        ha="left" if is_left else "right",
        va="top",
        fontsize=8,
        color=colour,
    )


def bars(axes: Axes, labels: Sequence[str], estimates: Sequence[hearsay.Estimate | None]) -> None:
    """Draw a horizontal bar for each label with its interval, the first on top."""
    mean, half = columns(estimates)
    axes.barh(label_rows(axes, labels), mean, xerr=half, height=0.62, color="C0", ecolor=INK, capsize=3)
    axes.set_xlim(left=0)


def dots(axes: Axes, labels: Sequence[str], series: Mapping[str, Sequence[hearsay.Estimate | None]]) -> None:
    """Draw a dot with its interval for each label and series, the first label on top."""
    places = label_rows(axes, labels)
    for number, (name, estimates) in enumerate(series.items()):
        mean, half = columns(estimates)
        y = places + DOTS_APART * ((len(series) - 1) / 2 - number)
        style = {**line_style(number), "linestyle": "none"}
        axes.errorbar(mean, y, xerr=half, capsize=3, label=name, **style)
    axes.set_ylim(-0.6, len(labels) - 0.4)
    if len(series) > 1:
        axes.legend(loc="lower left", bbox_to_anchor=(0, 1.06))
