"""Figures of a page: means with intervals over seeds, and lines for theoretical values."""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Literal, TypeAlias

import numpy as np
import numpy.typing as npt
from matplotlib import rc_context
from matplotlib.axes import Axes
from matplotlib.figure import Figure
from matplotlib.ticker import NullFormatter, NullLocator

import hearsay

Floats: TypeAlias = npt.NDArray[np.float64]
Place: TypeAlias = Literal[
    "best", "upper left", "upper right", "lower left", "lower right", "center left", "center right"
]
INK, PALE, RED = "#333333", "#777777", "#C00000"
DASHES = ("-", (0, (5, 1.5)), (0, (1, 1)), (0, (5, 1, 1, 1)))
MARKERS = ("o", "s", "^", "D", "v")  # one more than dashes, so that curves differ without colours, too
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
    """Draw with the colours and lines of `hearsay plot`, and with letters for a screen."""
    with (
        hearsay.paper_style(),
        rc_context(
            {
                "font.family": "sans-serif",
                "mathtext.fontset": "dejavusans",
                "axes.axisbelow": True,
                "axes.titlesize": 11,
                "axes.titleweight": "bold",
                "axes.titlelocation": "left",
                "axes.titlecolor": INK,
                "axes.labelsize": 9,
                "axes.edgecolor": PALE,
                "xtick.color": PALE,
                "xtick.labelcolor": INK,
                "ytick.color": PALE,
                "ytick.labelcolor": INK,
                "legend.frameon": False,
                "legend.labelcolor": INK,
            }
        ),
    ):
        yield


def panels(number: int, *, height: float = 3.9) -> tuple[Figure, list[Axes]]:
    """Create a figure with panels side by side."""
    figure = Figure(figsize=(5.6 * number, height), dpi=130, layout="constrained")
    return figure, list(figure.subplots(1, number, squeeze=False).flat)


def dress(axes: Axes, title: str, x: str, y: str, *, aside: str = "") -> None:
    """Set the title and labels of a panel, and a short note to the right of its title."""
    axes.set(title=title, xlabel=x, ylabel=y)
    axes.set_title(aside, loc="right", fontsize=8, fontweight="normal", color=PALE)


def draw_curves(axes: Axes, curves: Sequence[Curve]) -> None:
    """Draw means as lines with markers, and their intervals as error bars."""
    for number, curve in enumerate(curves):
        mean, half = columns(curve.estimates)
        axes.errorbar(
            curve.x,
            mean,
            half,
            color=f"C{number}",
            linestyle=DASHES[number % len(DASHES)],
            marker=MARKERS[number % len(MARKERS)],
            markersize=4.5,
            linewidth=1.6,
            elinewidth=1.2,
            capsize=3,
            label=curve.label,
            zorder=3,
        )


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
    places = np.arange(len(labels))[::-1]
    axes.barh(places, mean, xerr=half, height=0.62, color="C0", ecolor=INK, capsize=3, zorder=3)
    axes.set_yticks(places, labels)
    axes.grid(visible=False, axis="y")
    axes.set_xlim(left=0)


def dots(axes: Axes, labels: Sequence[str], series: Mapping[str, Sequence[hearsay.Estimate | None]]) -> None:
    """Draw a dot with its interval for each label and series, the first label on top."""
    places = np.arange(len(labels))[::-1]
    for number, (name, estimates) in enumerate(series.items()):
        mean, half = columns(estimates)
        axes.errorbar(
            mean,
            places + DOTS_APART * ((len(series) - 1) / 2 - number),
            xerr=half,
            linestyle="none",
            color=f"C{number}",
            marker=MARKERS[number],
            markersize=5.5,
            elinewidth=1.4,
            capsize=3,
            label=name,
            zorder=3,
        )
    axes.set_yticks(places, labels)
    axes.set_ylim(-0.6, len(labels) - 0.4)
    axes.grid(visible=False, axis="y")
    if len(series) > 1:
        axes.legend(loc="lower left", bbox_to_anchor=(0, 1.06))


def ticks_at(axes: Axes, x: Sequence[float], *, log: bool = False) -> None:
    """Place the ticks of the x axis at the measured values."""
    if log:
        axes.set_xscale("log")
        axes.xaxis.set_minor_locator(NullLocator())
    axes.set_xticks(sorted(set(x)))
    axes.xaxis.set_major_formatter("{x:g}")


def log_scale(axes: Sequence[Axes], *, low: float, high: float) -> None:
    """Give panels the same logarithmic y axis."""
    for one in axes:
        one.set_yscale("log")
        one.set_ylim(low, high)
        one.yaxis.set_major_formatter("{x:g}")
        one.yaxis.set_minor_formatter(NullFormatter())


def legend(axes: Axes, *, place: Place = "best") -> None:
    """Add a legend for the curves."""
    axes.legend(loc=place, handlelength=3)
