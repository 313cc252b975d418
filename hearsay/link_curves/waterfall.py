"""Draws the curves of `hearsay link --sweep`: measured points on theoretical lines."""

from collections.abc import Iterator
from itertools import product
from math import floor, inf, log10
from pathlib import Path
from typing import Any

import numpy as np
from matplotlib.axes import Axes
from matplotlib.figure import Figure
from matplotlib.lines import Line2D
from matplotlib.ticker import EngFormatter, LogFormatterMathtext, LogLocator, NullFormatter

from coordinator.results.figures.drawing import (
    PALE,
    default_style,
    draw_means,
    dress,
    line_style,
    save_whole,
    say,
    set_headline,
)
from hearsay.link_curves.options import SETTINGS
from hearsay.link_curves.point import LinkPoint
from hearsay.link_curves.sweep import CurvePoints, Sweep, headline
from protocol.arrays import Floats
from protocol.errors import BadInput
from protocol.host.storage.files import temporary_path

AFTER_ARQ = "per_after_arq"
DECADES = 8
"""Most decades on a logarithmic axis."""


def refuse_unwritable(path: Path) -> None:
    """Raise BadInput unless a PNG file can be written to path."""
    if path.suffix.lower() != ".png":
        raise BadInput(f"--plot {path}: only PNG is supported; end its name in .png")
    if path.is_dir():
        raise BadInput(f"--plot {path}: is a folder; name a file in it")
    draft = temporary_path(path)
    try:
        draft.touch()
        draft.unlink()
    except OSError as error:
        raise BadInput(f"--plot {path}: cannot be written ({error.strerror})") from error


@default_style()
def draw(sweep: Sweep, measured: CurvePoints, path: Path) -> None:
    """Draw a sweep into a PNG file, which is replaced atomically."""
    figure = Figure(figsize=(11, 8.6), dpi=140, layout="constrained")
    set_headline(figure, f"one link, measured and theoretical\n{headline(measured[0][0], sweep)}")
    (ber, per), (goodput, energy) = figure.subplots(2, 2)
    draw_ber(ber, sweep, measured)
    draw_packet_loss(per, sweep, measured)
    draw_goodput(goodput, sweep, measured)
    draw_energy(energy, sweep, measured)
    key: dict[str, Any] = {"color": PALE, "marker": "o"}
    styles: list[dict[str, Any]] = [
        key | {"linestyle": "none", "label": "measured, 99 % interval"},
        key | {"marker": "", "label": "theory"},
    ]
    if _retransmits(measured):
        styles.append(key | {"markerfacecolor": "white", "linewidth": 0.8, "label": "after ARQ"})
    if len(sweep.curves) > 1:
        styles += _styles(sweep)
    keys = [Line2D([], [], markersize=4, **style) for style in styles]
    figure.legend(handles=keys, loc="outside lower left", ncols=6, frameon=False, fontsize=8)
    save_whole(figure, path)


def draw_ber(axes: Axes, sweep: Sweep, measured: CurvePoints) -> None:
    """Draw the bit-error rate over all transmitted bits; points without errors have no mark."""
    _dress(axes, sweep, "bit-error rate", "fraction of flipped bits")
    _draw_shares(axes, sweep, measured, ["ber"])


def draw_packet_loss(axes: Axes, sweep: Sweep, measured: CurvePoints) -> None:
    """Draw packet loss at the first attempt (filled marks) and after ARQ (hollow marks)."""
    _dress(axes, sweep, "packet loss", "fraction of packets that failed their CRC")
    _draw_shares(axes, sweep, measured, ["per", AFTER_ARQ] if _retransmits(measured) else ["per"])


def draw_goodput(axes: Axes, sweep: Sweep, measured: CurvePoints) -> None:
    """Draw the delivered payload per second of airtime."""
    _dress(axes, sweep, "goodput", "payload delivered per second of airtime")
    _draw_curves(axes, sweep, measured, ["goodput_bps"])
    axes.set_ylim(bottom=0)
    axes.yaxis.set_major_formatter(EngFormatter("bit/s"))


def draw_energy(axes: Axes, sweep: Sweep, measured: CurvePoints) -> None:
    """Draw the energy of both ends per delivered bit."""
    _dress(axes, sweep, "energy", "sending and receiving, per delivered bit")
    values = [p.joules_per_bit for points in measured for p in points if p.joules_per_bit]
    if not values:
        say(axes, "no packet arrived")
        return
    _draw_curves(axes, sweep, measured, ["joules_per_bit"])
    axes.set_yscale("log")
    axes.set_ylim(min(values) / 1.5, min(max(values), 1e4 * min(values)) * 1.5)
    axes.yaxis.set_major_formatter(EngFormatter("J"))
    axes.yaxis.set_minor_formatter(NullFormatter())


def _dress(axes: Axes, sweep: Sweep, title: str, y: str) -> None:
    option = SETTINGS[sweep.swept]
    dress(axes, title, f"{option.label} [{option.unit}]" if option.unit else option.label, y)
    margin = 0.03 * (sweep.values[-1] - sweep.values[0]) or 1
    axes.set_xlim(sweep.values[0] - margin, sweep.values[-1] + margin)


def _column(points: tuple[LinkPoint, ...], name: str) -> Floats:
    """Return one field of all points; nan for None, or if there is no such field."""
    return np.array([getattr(point, name, None) for point in points], dtype=np.float64)


def _retransmits(measured: CurvePoints) -> bool:
    return any(point.max_attempts > 1 for points in measured for point in points)


def _styles(sweep: Sweep) -> Iterator[dict[str, Any]]:
    """Yield the style of each curve: a colour for its modulation or fading, and dashes too if both vary."""
    modulations = list(dict.fromkeys(curve.modulation for curve in sweep.curves))
    fadings = list(dict.fromkeys(curve.fading for curve in sweep.curves))
    for number, curve in enumerate(sweep.curves):
        fading = "no fading" if curve.fading == "none" else curve.fading
        if len(modulations) > 1 and len(fadings) > 1:
            style = line_style(fadings.index(curve.fading), colour=modulations.index(curve.modulation))
            yield style | {"label": f"{curve.modulation}, {fading}"}
        else:
            yield line_style(0, colour=number) | {
                "label": fading if len(modulations) == 1 else curve.modulation
            }


def _draw_curves(
    axes: Axes, sweep: Sweep, measured: CurvePoints, names: list[str], above: float = -inf
) -> None:
    """Draw fields of the points: the theory as lines, and the measured values above a limit as marks."""
    x = np.array(sweep.values, dtype=np.float64)
    for (style, points), name in product(zip(_styles(sweep), measured, strict=True), names):
        own = style | {"linewidth": 1.2}
        if name == AFTER_ARQ:
            own = style | {"linewidth": 0.8, "markerfacecolor": "white"}
        axes.plot(x, _column(points, f"{name}_theory"), **own | {"marker": ""})
        shown = _column(points, name) > above
        y, low, high = (_column(points, name + end)[shown] for end in ("", "_low", "_high"))
        draw_means(axes, x[shown], y, (low, high), own | {"linestyle": "none"}, bars=True)


def _draw_shares(axes: Axes, sweep: Sweep, measured: CurvePoints, names: list[str]) -> None:
    """Draw shares on a logarithmic axis, from the lowest measured one up; it cannot show 0."""
    _draw_curves(axes, sweep, measured, names, above=0)
    shares = (getattr(point, name) for points in measured for point in points for name in names)
    lowest = min((share for share in shares if share > 0), default=1e-3)
    axes.set_yscale("log")
    axes.set_ylim(10.0 ** max(floor(log10(0.7 * lowest)), -DECADES), 1.5)
    axes.yaxis.set_major_locator(LogLocator())
    axes.yaxis.set_major_formatter(LogFormatterMathtext())
    axes.yaxis.set_minor_formatter(NullFormatter())
