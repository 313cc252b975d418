"""Figure for a paper: curves of several conditions with their bands, in the width of a column or a page."""

from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import numpy as np
from matplotlib import rc_context
from matplotlib.axes import Axes
from matplotlib.figure import Figure
from matplotlib.rcsetup import cycler
from matplotlib.ticker import EngFormatter, MaxNLocator

from coordinator.results.figures.drawing import (
    COLOURS,
    default_style,
    draw_means,
    label_log_axis,
    line_style,
    log_scale_if_wide,
    save_whole,
)
from hearsay.sweeps.analysis.axis import has_words
from hearsay.sweeps.analysis.bands import SeedCurve
from hearsay.sweeps.analysis.curves import X_COLUMNS, Curves
from hearsay.sweeps.analysis.figure import beside, label_with_words, mark_points
from hearsay.sweeps.analysis.headings import X_LABELS, heading, y_heading
from hearsay.sweeps.analysis.notes import by_curves
from hearsay.sweeps.analysis.quantities import interval_note
from hearsay.sweeps.points.grid import label
from protocol.errors import BadInput
from protocol.experiment.files.explain import title_of
from protocol.wording import MARK

SIZES_IN = {"column": (3.5, 2.1), "page": (7.16, 2.4)}
"""Width, and height without legend, in inches; the widths are those of IEEE journals."""
BYTE_COLUMNS = ("bytes", "bytes_sent", "tx_bytes")
FORMATS = ("pdf", "svg", "png")
MAX_CURVES = 2 * len(COLOURS)
"""Curves of one colour differ in both dashes and markers."""


@contextmanager
def paper_style() -> Iterator[None]:
    """Draw matplotlib figures in the style of `hearsay plot`, within a `with` block.

    The style has thin lines, colours that suit colour-blind readers, and a font that resembles Times.
    """
    with (
        default_style(),
        rc_context(
            {
                "font.family": "STIXGeneral",
                "font.size": 8,
                "mathtext.fontset": "stix",
                "axes.prop_cycle": cycler(color=COLOURS),
                "axes.linewidth": 0.6,
                "axes.spines.top": False,
                "axes.spines.right": False,
                "axes.grid": True,
                "grid.color": "#E6E6E6",
                "grid.linewidth": 0.5,
                "xtick.major.width": 0.6,
                "ytick.major.width": 0.6,
                "pdf.fonttype": 42,  # TrueType: many publishers refuse type 3
                "svg.hashsalt": "hearsay",
            }
        ),
    ):
        yield


@paper_style()
def draw(found: Curves, path: Path, *, width: str, log_x: bool = False) -> None:
    """Draw curves into a file of one of FORMATS; raises BadInput and RunError."""
    figure = Figure(dpi=300, layout="constrained")
    axes = _fill(figure, found, width)
    if log_x:
        if has_words(found.x_values):
            raise BadInput(f"--log-x: {found.x} has words as values; leave out --log-x")
        axes.set_xscale("log")
        label_log_axis(axes.xaxis)
        _label_bytes(axes, found)
    save_whole(figure, path)


def draw_on(axes: Axes | None, found: Curves) -> Axes:
    """Draw curves with a legend on a user's axes, or on those of a new figure; raises BadInput."""
    if axes is None:
        from matplotlib import pyplot  # files need no backend

        return _fill(pyplot.figure(layout="constrained"), found, "column")
    _draw_curves(axes, found)
    _label_bytes(axes, found)
    if any(curve.label for curve in found.curves):
        axes.legend(title=_as_text(heading(found.title)), frameon=False, handlelength=2.8)
    return axes


@paper_style()
def _fill(figure: Figure, found: Curves, width: str) -> Axes:
    """Give an empty figure its size, one panel with the curves, and a legend."""
    wide_in, high_in = SIZES_IN[width]
    high_in *= max(1, len(found.curves) / len(COLOURS))  # more curves need more room between them
    figure.set_size_inches(wide_in, high_in)
    axes = figure.subplots()
    _draw_curves(axes, found)
    _scale(axes, found)
    _label_bytes(axes, found)
    if any(curve.label for curve in found.curves):
        _add_legend(figure, axes, found)
    return axes


def _as_text(text: str) -> str:
    """Escape the dollar signs of a label, so that matplotlib does not typeset it as mathematics."""
    return text.replace("$", r"\$")


def caption(found: Curves, *, log_x: bool = False) -> str:
    """Return what a reader of the figure must know about its curves."""
    cells = ((name, one.run.value(found.x)) for name, seeds in found.rows for one in seeds if one.trace)
    notes = [interval_note(Counter(cells).values(), found.band)]
    if found.band == "device":
        notes = ["mean and range over devices and seeds"]
    if found.x not in X_COLUMNS:
        notes.append(found.result)
    elif averaged := [curve for curve in found.curves if curve.num_runs > 1]:
        ways = {False: "per evaluation", True: "after linear interpolation"}
        notes.append(
            f"seeds are averaged {by_curves((one.label, ways[one.is_interpolated]) for one in averaged)}"
        )
    if any(np.isnan(curve.mean).any() or not curve.x.size for curve in found.curves):
        notes.append("points with a run that diverged are left out")
    if any(np.isinf(curve.x).any() for curve in found.curves):
        notes.append(f"points with {found.x} = inf are left out")
    if log_x and any((curve.x <= 0).any() for curve in found.curves):
        notes.append(f"the logarithmic axis leaves out points with {found.x} <= 0")
    if any(curve.is_held for curve in found.curves):
        notes.append("runs that end before others keep their last values")
    if any(curve.is_cut for curve in found.curves):
        notes.append("each curve ends where the values of one of its runs end")
    return "; ".join([*notes, *found.notes, *(f"{MARK} {fault}" for fault in found.faults)])


def _draw_curves(axes: Axes, found: Curves) -> None:
    """Draw means as lines with a few markers, and bands; label both axes. Raises BadInput."""
    if len(found.curves) > MAX_CURVES:
        raise BadInput(
            f"{len(found.curves)} curves; at most {MAX_CURVES} can be distinguished, so name fewer runs, "
            f"as in SWEEP/points/graph.kind=ring*"
        )
    if not any(np.isfinite(curve.mean).any() for curve in found.curves):
        raise BadInput(f"--y {found.y}: every point has a run that diverged; try --x round, or another --y")
    axes.set_xlabel(_as_text(X_LABELS[found.x] if found.x in X_COLUMNS else heading(title_of(found.x))))
    axes.set_ylabel(_as_text(y_heading(found)))
    if is_over_words := has_words(found.x_values):
        label_with_words(axes, [_as_text(label(value)) for value in found.x_values])
    elif axes.get_xscale() == "linear" and all((curve.x == curve.x.round()).all() for curve in found.curves):
        axes.xaxis.set_major_locator(MaxNLocator("auto", steps=[1, 2, 5, 10], integer=True, min_n_ticks=1))
    taken = set[tuple[int, int]]()
    for place, curve in enumerate(found.curves):
        first = found.colours.get(curve.label, place)
        number = found.dashes.get(curve.label, first)
        while (first, number) in taken:  # curves of one colour must differ in dashes and markers
            number += 1
        taken.add((first, number))
        style = {**line_style(number, first), "linewidth": 1.1, "markersize": 3.2}
        style["markevery"] = (0.03 * (number % len(COLOURS) + 1), 0.2) if len(curve.x) > 10 else None
        style |= {"label": _label(found, curve)} | (
            {"linestyle": "none", "markevery": None} if is_over_words else {}
        )
        x = curve.x + is_over_words * beside(place, len(found.curves))
        draw_means(axes, x, curve.mean, (curve.low, curve.high), style, bars=is_over_words)
        is_marked = np.isin(curve.x, _marked_places(found, curve))
        mark_points(axes, x[is_marked], curve.mean[is_marked], style["color"])


def _marked_places(found: Curves, curve: SeedCurve) -> list[float]:
    """Return the x of the means that include a run with a fault; the end stands for a whole curve."""
    faulty = [seed.run for seed in dict(found.rows).get(curve.label, ()) if seed.faults]
    if found.x in X_COLUMNS:
        return list(curve.x[-1:]) if faulty else []
    return [
        place for value, place in found.x_values.items() if any(run.value(found.x) == value for run in faulty)
    ]


def _label(found: Curves, curve: SeedCurve) -> str:
    """Return the label of a curve in a legend, with a mark if all of its points need one."""
    is_marked = curve.label and found.x in X_COLUMNS and _marked_places(found, curve)
    return _as_text(curve.label) + MARK * bool(is_marked)


def _scale(axes: Axes, found: Curves) -> None:
    """Fit the axes: errors that span a wide range have a log scale, and shares end near 0 and 1."""
    axes.margins(x=0.02)
    means = np.concatenate([curve.mean for curve in found.curves])
    means = means[np.isfinite(means)]
    if found.is_error and means.max() > 0:
        least = 0.7 * means[means > 0].min()  # bands that end at or below 0 need no space
        axes.set_ylim(bottom=max(axes.get_ylim()[0], least))
        log_scale_if_wide(axes, means, from_zero=False)
    elif means.min() >= 0 and means.max() <= 1:
        low, high = axes.get_ylim()
        axes.set_ylim(max(low, 0), min(high, 1.02))
    if axes.get_yscale() == "linear":
        # Ticks that depend on the height can get longer labels after the layout, and so cut off the axis's.
        axes.locator_params(axis="y", nbins=6)


def _label_bytes(axes: Axes, found: Curves) -> None:
    """Label the ticks of an axis of bytes in B, kB, MB and so on."""
    for axis, column in ((axes.xaxis, found.x), (axes.yaxis, found.y)):
        if column in BYTE_COLUMNS:
            axis.set_major_formatter(EngFormatter(unit="B"))
            if axis.get_scale() == "linear":  # the units need room
                axis.set_major_locator(MaxNLocator(5, steps=[1, 2, 5, 10]))


def _add_legend(figure: Figure, axes: Axes, found: Curves) -> None:
    """Add a legend above the panel, with as many columns as fit; the figure grows by its height."""
    labels = [_label(found, curve) for curve in found.curves]
    for num_columns in range(len(labels), 0, -1):
        legend = figure.legend(
            axes.get_lines(),
            [""] * len(labels),  # matplotlib would omit a label that begins with an underscore
            title=_as_text(heading(found.title)),
            loc="outside upper center",
            ncols=num_columns,
            frameon=False,
            handlelength=2.8,
            columnspacing=1.2,
        )
        for text, words in zip(legend.get_texts(), labels, strict=True):
            text.set_text(words)
        size = legend.get_window_extent()
        if num_columns == 1 or size.width <= figure.bbox.width:
            figure.set_figheight(figure.get_figheight() + size.height / figure.dpi)
            break
        legend.remove()
