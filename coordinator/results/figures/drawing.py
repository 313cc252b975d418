"""Shared parts of all figures: colours, the style of a panel, means with intervals, and stacked bars."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, nullcontext
from math import ceil
from pathlib import Path
from typing import Any, Literal, TypeAlias

import numpy as np
from matplotlib import rc_context, rcdefaults, rcParams
from matplotlib.axes import Axes
from matplotlib.axis import Axis
from matplotlib.figure import Figure
from matplotlib.patches import StepPatch
from matplotlib.ticker import Formatter, LogLocator, MaxNLocator, NullFormatter, NullLocator
from numpy.typing import ArrayLike

from protocol.arrays import Floats
from protocol.errors import RunError
from protocol.host.storage.files import atomic_file

Dash: TypeAlias = Literal["-"] | tuple[float, tuple[float, ...]]

# Colours of Okabe and Ito, which can be distinguished with any colour vision, without yellow, and some more.
COLOURS = ("#0072B2", "#D55E00", "#009E73", "#CC79A7", "#E69F00", "#56B4E9", "#333333", "#8B5A2B", "#777777")
DASHES: tuple[Dash, ...] = ("-", (0, (5, 1.5)), (0, (1, 1)), (0, (5, 1, 1, 1)))
MARKERS = ("o", "s", "^", "D", "v")  # one more than dashes, so that lines differ without colours, too
UNDATED = {"pdf": {"CreationDate": None}, "svg": {"Date": None}}
"""Metadata of the formats that contain the time of writing."""
# An activity has the same colour in all panels.
COMPUTING, SENDING, RECEIVING, WAITING, SLOT_WAIT = "#0072B2", "#D55E00", "#E69F00", "#DDDDDD", "#F0E442"
INK, PALE, RED = "#333333", "#777777", "#C00000"
MAX_GAPS = 64
"""Most bars that have gaps between them."""


class OneNotation(Formatter):
    """A tick formatter that uses one notation for a whole axis: either decimal or scientific."""

    _has_powers = False

    def set_locs(self, locs: list[float]) -> None:
        """Choose the notation by the ticks that are visible."""
        low, high = sorted(self.axis.get_view_interval()) if self.axis else (-np.inf, np.inf)
        self._has_powers = any("e" in f"{tick:g}" for tick in locs if low <= tick <= high)

    def __call__(self, x: float, pos: int | None = None) -> str:
        """Return the label of one tick."""
        if not (x and self._has_powers):
            return f"{x:g}"
        factor, power = f"{x:e}".split("e")
        if not rcParams["text.parse_math"]:
            return f"{float(factor):g}e{int(power)}"
        return rf"$\mathdefault{{{float(factor):g}\times10^{{{int(power)}}}}}$".replace(r"{1\times", "{")


def label_log_axis(axis: Axis) -> None:
    """Give a logarithmic axis ticks at round numbers, and one notation for them."""
    low, high = axis.get_view_interval()
    axis.set_major_locator(LogLocator(subs=(1.0,) if high > 100 * low else (1.0, 2.0, 3.0, 5.0)))
    axis.set_major_formatter(OneNotation())
    axis.set_minor_formatter(NullFormatter())


@contextmanager
def default_style() -> Iterator[None]:
    """Draw in matplotlib's default style, since a user's matplotlibrc may need LaTeX, say."""
    with rc_context():
        rcdefaults()
        yield


def _with_gaps(values: Floats) -> Floats:
    gapped = np.full(2 * len(values) - 1, np.nan)
    gapped[::2] = values
    return gapped


def grid_shape(num_panels: int) -> tuple[int, int]:
    """Return the rows and columns of the smallest grid for some panels, with at most three columns."""
    num_rows = ceil(num_panels / 3)
    return num_rows, ceil(num_panels / num_rows)


def set_headline(figure: Figure, text: str, colour: str = INK) -> None:
    """Write a title into the upper left corner of a figure."""
    figure.suptitle(text, x=0.008, ha="left", fontsize=11, color=colour, parse_math=False)


def dress(axes: Axes, title: str, x: str, y: str, *, aside: str = "") -> None:
    """Set the title, labels and style of a panel."""
    axes.set_title(title, parse_math=False, loc="left", fontsize=11, fontweight="bold", color=INK)
    note_aside(axes, aside, PALE)
    axes.set_xlabel(x, fontsize=9, parse_math=False)
    axes.set_ylabel(y, fontsize=9, parse_math=False)
    axes.tick_params(labelsize=8, color=PALE)
    axes.spines[["top", "right"]].set_visible(False)
    axes.spines[["left", "bottom"]].set_color(PALE)
    axes.grid(visible=True, color="#E6E6E6", linewidth=0.6)
    axes.set_axisbelow(True)


def note_aside(axes: Axes, text: str, colour: str) -> None:
    """Write a short note to the right of a panel's title."""
    axes.set_title(text, parse_math=False, loc="right", fontsize=8, color=colour)


def say(axes: Axes, text: str) -> None:
    """Write a text into an empty panel."""
    axes.set_xticks([])
    axes.set_yticks([])
    axes.text(0.5, 0.5, text, transform=axes.transAxes, ha="center", va="center", color=PALE)


def log_scale_if_wide(axes: Axes, values: Floats, *, from_zero: bool = True) -> None:
    """Use a log scale if positive values span a factor of three or more.

    from_zero: whether a linear one begins at zero.
    """
    positive = values[values > 0]
    if not positive.size or positive.max() < 3 * positive.min():
        if values.size and from_zero:
            axes.set_ylim(bottom=0)
        return
    axes.set_yscale("log")
    label_log_axis(axes.yaxis)


def ticks_at(axes: Axes, x: Iterable[float], *, log: bool = False) -> None:
    """Place the ticks of the x axis at the measured values."""
    if log:
        axes.set_xscale("log")
        axes.xaxis.set_minor_locator(NullLocator())
    axes.set_xticks(sorted(set(x)))
    axes.xaxis.set_major_formatter(OneNotation())


def label_rows(axes: Axes, labels: Sequence[str]) -> Floats:
    """Label the rows of a panel with horizontal bars, the first on top, and return their places."""
    places = np.arange(len(labels), dtype=float)[::-1]
    axes.set_yticks(places, labels)
    axes.grid(visible=False, axis="y")
    return places


def line_style(number: int, colour: int | None = None) -> dict[str, Any]:
    """Return the colour, dashes and marker of a numbered line, as keyword arguments of `Axes.plot`.

    colour: the number of another line whose colour it takes.
    """
    return {
        "color": COLOURS[(number if colour is None else colour) % len(COLOURS)],
        "linestyle": DASHES[number % len(DASHES)],
        "marker": MARKERS[number % len(MARKERS)],
    }


def draw_means(
    axes: Axes,
    x: ArrayLike,
    mean: ArrayLike,
    interval: tuple[ArrayLike, ArrayLike],
    style: Mapping[str, Any],
    *,
    bars: bool = False,
) -> None:
    """Draw means as a line, and their intervals as a band or as bars; values that are nan are gaps.

    interval: the lower and the upper ends. style: keyword arguments of `Axes.plot`.
    """
    [line] = axes.plot(x, mean, **{"linewidth": 1.6, "markersize": 4, "zorder": 3, **style})
    places, low, high = np.array([x, *interval], dtype=float)
    known = np.pad(np.isfinite(low) & np.isfinite(high), 1)
    in_band = known[1:-1] & (known[:-2] | known[2:]) & (not bars)  # a band needs two points in a row
    if in_band.any():
        axes.fill_between(places, low, high, color=line.get_color(), alpha=0.18, linewidth=0)
    if (is_bar := known[1:-1] & ~in_band).any():
        colour, width = line.get_color(), 1.5 * line.get_linewidth()
        axes.vlines(places[is_bar], low[is_bar], high[is_bar], colour, alpha=0.5, linewidth=width)


def percent(share: float) -> str:
    """Format a share in percent."""
    return f"{100 * share:.3g} %"


def stack_per_device(axes: Axes, layers: Mapping[str, Floats], colours: Mapping[str, str]) -> None:
    """Draw a stacked bar for each device, with a legend beside the panel; layers of shape (num_devices,).

    Layers that are 0 for all devices are left out.
    """
    layers = {name: heights for name, heights in layers.items() if heights.any()}
    values = np.array(list(layers.values()))
    num_devices = values.shape[1]
    tops = np.cumsum(values, axis=0)
    bottoms = tops - values
    # One step line per layer is fast for any number of devices; nan makes the gaps between the bars.
    edges: Floats = np.arange(num_devices + 1) - 0.5
    if num_devices <= MAX_GAPS:
        edges = np.add.outer(np.arange(num_devices), (-0.4, 0.4)).ravel()
        tops, bottoms = (np.apply_along_axis(_with_gaps, 1, values) for values in (tops, bottoms))
    for name, top, bottom in zip(layers, tops, bottoms, strict=True):
        steps = StepPatch(top, edges, baseline=bottom, fill=True, color=colours[name], label=name)
        axes.add_artist(steps)  # `stairs` would look at every step, only to find the limits set below
    axes.set_xlim(-0.7, num_devices - 0.3)
    axes.set_ylim(0, 1.05 * np.nanmax(tops[-1]))
    axes.xaxis.set_major_locator(MaxNLocator(integer=True, nbins=16, min_n_ticks=1))
    axes.grid(visible=False, axis="x")
    axes.legend(
        loc="center left", bbox_to_anchor=(1, 0.5), reverse=True, frameon=False, fontsize=8, handlelength=1
    )


def save_whole(figure: Figure, path: Path) -> None:
    """Write a figure in the format that the file's ending names: png, pdf or svg; raises RunError.

    A reader never sees half of it. Equal figures give equal files.
    """
    form = path.suffix.lower().removeprefix(".")
    _pin_titles(figure)
    try:
        with atomic_file(path) as draft, _laid_out(figure) if form == "png" else nullcontext():
            figure.savefig(draft, format=form, metadata=UNDATED.get(form))
    except OSError as error:
        raise RunError(f"{path}: cannot be written ({error.strerror or error})") from error


def _pin_titles(figure: Figure) -> None:
    """Skip matplotlib's slow placement of titles where no factor such as 1e-6 stands above the axis."""
    for axes in figure.axes:
        axes.get_yticklabels()  # chooses that factor
        if not axes.get_title() and not axes.yaxis.get_major_formatter().get_offset():
            axes.set_title("", y=1)  # also pins the left and the right title


@contextmanager
def _laid_out(figure: Figure) -> Iterator[None]:
    """Apply the layout and detach its engine, with which `savefig` would draw the figure twice."""
    if engine := figure.get_layout_engine():
        engine.execute(figure)
    figure.set_layout_engine(None)
    try:
        yield
    finally:
        figure.set_layout_engine(engine)
