"""`bench.png`: rounds beside baseline and limits, share of each stage, time and memory per device."""

import re
from collections.abc import Callable, Sequence
from itertools import cycle
from math import isnan
from pathlib import Path
from statistics import median
from textwrap import fill

import numpy as np
from matplotlib.axes import Axes
from matplotlib.figure import Figure

from coordinator.results.figures.drawing import (
    COLOURS,
    DASHES,
    INK,
    PALE,
    RED,
    Dash,
    default_style,
    draw_means,
    dress,
    label_rows,
    line_style,
    log_scale_if_wide,
    save_whole,
    set_headline,
    ticks_at,
)
from hearsay.bench.bottleneck import share
from hearsay.bench.record import BenchRecord, CaseRecord, middle, period_wall_s, shown_stages, step_wall_s
from protocol.arrays import Floats

MAX_LABEL_WIDTH = 36
PLOTTED_LIMITS: dict[str, tuple[str, Dash]] = {
    "baseline_wall_s": ("baseline", "-"),
    "zmq_wall_s": ("raw ZeroMQ", (0, (5, 1.5))),
    "gloo_wall_s": ("raw gloo", (0, (1, 1))),
}
"""Limits in the figure: label and dashes. The copy in memory is left out, because it is so fast that the
other lines could not be told apart."""


@default_style()
def draw(record: BenchRecord, path: Path) -> None:
    """Draw a record with at least one case into a PNG file, which is replaced atomically."""
    params = list(dict.fromkeys(case.case.params for case in record.cases))
    has_curves = len({case.case.devices for case in record.cases}) > 1
    row_height = 4.6 if has_curves else 1.6 + 0.35 * len(record.cases) / len(params)
    num_columns = (4 if has_curves else 2) + bool(record.link)
    width = (19 if has_curves else 11) + 5 * bool(record.link)
    figure = Figure(figsize=(width, 1.2 + row_height * len(params)), dpi=120, layout="constrained")
    noisy = next((f"\n{fill(warning, 12 * width)}" for warning in record.noise_warnings), "")
    title = f"Wall-clock time of a round, medians over repeats ({_repeats(record)}) of {record.rounds} rounds"
    set_headline(figure, f"{title}\n{record.environment.machine}{noisy}", RED if noisy else INK)
    rows = figure.subplots(len(params), num_columns, squeeze=False)
    for row, size in zip(rows, params, strict=True):
        cases = [case for case in record.cases if case.case.params == size]
        name = f"{size} ({cases[0].num_parameters:,} parameters)"
        _draw_stages(row[1], cases)
        if record.link:
            _draw_predictions(row[-1], record, cases)
        if not has_curves:
            _draw_bars(row[0], record, cases, name)
            continue
        _draw_rounds(row[0], record, cases, name)
        _draw_each(row[2], cases, _round_ms_per_device)
        dress(row[2], "median round divided by devices", "devices", "wall-clock ms per device")
        if all(isnan(_memory_mb(case)) for case in cases):  # the devices were on other hosts
            row[3].set_axis_off()
        else:
            _draw_each(row[3], cases, _memory_mb)
            dress(row[3], "memory per device", "devices", "PSS (MB)")
            _scale_devices(row[3], cases)
        for axes in (row[0], row[2]):
            _scale_devices(axes, cases)
    save_whole(figure, path)


def _repeats(record: BenchRecord) -> str:
    """Return how many repeats the cases have; an interrupted measurement has fewer than planned."""
    counts = {len(case.measurements) for case in record.cases}
    done = " or ".join(map(str, sorted(counts)))
    return done if counts == {record.repeats} else f"{done} of {record.repeats}"


def _draw_rounds(axes: Axes, record: BenchRecord, cases: Sequence[CaseRecord], name: str) -> None:
    """Draw median rounds, with a bar up to the 95th percentile, beside baseline and limits."""
    dress(axes, f"round, {name}", "devices", "wall-clock ms: median, bar to p95")
    drawn = []
    lines = _lines(cases)
    labels = _row_labels([line[0] for line in lines])
    for number, line in enumerate(lines):
        p50, p95 = _rounds_ms(line)
        style = line_style(number) | {"label": labels[number] if len(lines) > 1 else _label(line[0])}
        draw_means(axes, [case.case.devices for case in line], p50, (p50, p95), style, bars=True)
        drawn.append(p95)
    params = cases[0].case.params
    sizes = sorted((s for s in record.sizes if s.size.params == params), key=lambda s: s.size.devices)
    for limit, (label, dash) in PLOTTED_LIMITS.items() if sizes else ():
        values = np.array([1e3 * median(getattr(one, limit) for one in size.limits) for size in sizes])
        x = np.array([size.size.devices for size in sizes])
        if len(sizes) == 1:  # the dashes of a single point would not show
            axes.axhline(values[0], color=PALE, linestyle=dash, linewidth=1.3, label=label)
        else:
            axes.plot(x, values, color=PALE, linestyle=dash, linewidth=1.3, label=label, marker=".")
        drawn.append(values)
    log_scale_if_wide(axes, np.concatenate(drawn))
    axes.legend(fontsize=7, frameon=False, ncols=2, loc="upper left", handlelength=3)
    low, high = axes.get_ylim()
    axes.set_ylim(low, high * (high / low) ** 0.35 if axes.get_yscale() == "log" else 1.35 * high)


def _draw_bars(axes: Axes, record: BenchRecord, cases: Sequence[CaseRecord], name: str) -> None:
    """Draw the same for a single number of devices, with a horizontal bar for each case."""
    dress(axes, f"round, {name}", "wall-clock ms: median, line to p95", "")
    y = label_rows(axes, _row_labels(cases))
    p50, p95 = _rounds_ms(cases)
    axes.barh(y, p50, color=COLOURS[0], height=0.75)
    axes.hlines(y, p50, p95, color=INK)
    if limits := record.limits_of(cases[0].case).values():
        baseline_ms = 1e3 * median(one.baseline_wall_s for one in limits)
        axes.axvline(baseline_ms, color=COLOURS[1], linestyle=DASHES[1], label="baseline")
        _legend_below(axes, 1)


def _draw_predictions(axes: Axes, record: BenchRecord, cases: Sequence[CaseRecord]) -> None:
    """Draw the predicted time of every case: to the target score, or else per local step."""
    unit, values = "ms per local step", [1e3 * step_wall_s(case) for case in cases]
    if any(case.rounds_to_target for case in cases):
        unit = f"s to a score of {record.target:g}"
        values = [(case.rounds_to_target or np.nan) * period_wall_s(case) for case in cases]
    dress(axes, "predicted", f"{unit}, for\n{record.link}", "")
    y = label_rows(axes, _row_labels(cases))
    axes.barh(y, values, color=COLOURS[2], height=0.75)


def _draw_stages(axes: Axes, cases: Sequence[CaseRecord]) -> None:
    """Draw the share of each stage in the mean round of every case."""
    dress(axes, "stages of a round", "share of the mean round (%)", "")
    y = label_rows(axes, _row_labels(cases))
    left = np.zeros(len(cases))
    stages = shown_stages(cases)
    for stage, colour in zip(stages, cycle(COLOURS)):
        percent = np.array([100 * share(case, [stage]) for case in cases])
        axes.barh(y, percent, left=left, color=colour, label=stage, height=0.75)
        left += percent
    axes.set_xlim(0, 100)
    _legend_below(axes, len(stages))


def _legend_below(axes: Axes, num_columns: int) -> None:
    """Put the legend under the label of the x axis, whatever the height of the panel."""
    axes.legend(
        fontsize=7,
        frameon=False,
        ncols=num_columns,
        loc="upper center",
        bbox_to_anchor=(0.45, 0),
        borderaxespad=5,
        columnspacing=1,
        handlelength=1,
    )


def _draw_each(axes: Axes, cases: Sequence[CaseRecord], number: Callable[[CaseRecord], float]) -> None:
    """Draw one number of every case over the number of devices."""
    top = 0.0
    for index, line in enumerate(_lines(cases)):
        y = [number(case) for case in line]
        axes.plot([case.case.devices for case in line], y, markersize=4, **line_style(index))
        top = np.nanmax([top, *y])
    axes.set_ylim(0, 1.1 * top)


def _rounds_ms(cases: Sequence[CaseRecord]) -> tuple[Floats, Floats]:
    """Return the median round of each case, and its 95th percentile."""
    p50 = np.array([1e3 * middle(case, lambda m: m.all_devices.round.p50) for case in cases])
    return p50, np.fmax(p50, [1e3 * middle(case, lambda m: m.all_devices.round.p95) for case in cases])


def _round_ms_per_device(case: CaseRecord) -> float:
    return 1e3 * middle(case, lambda m: m.all_devices.round.p50) / case.case.devices


def _memory_mb(case: CaseRecord) -> float:
    return middle(case, lambda m: m.device_pss_bytes) / 1e6


def _lines(cases: Sequence[CaseRecord]) -> list[list[CaseRecord]]:
    """Group cases that differ in the number of devices only, the fewest devices first."""
    groups: dict[str, list[CaseRecord]] = {}
    for case in sorted(cases, key=lambda record: record.case.devices):
        groups.setdefault(_label(case), []).append(case)
    return list(groups.values())


def _label(case: CaseRecord) -> str:
    lock = ", one process" if case.bound_by_interpreter_lock else ""
    return ", ".join(filter(None, (case.case.variation, case.labelled.way, case.case.radio))) + lock


def _row_labels(cases: Sequence[CaseRecord]) -> list[str]:
    """Return a label for each case's bar, omitting shared parts and the setting names of textual values."""
    parts = [[f"{case.case.devices} devices", *_label(case).split(", ")] for case in cases]
    common = set.intersection(*map(set, parts)) if len(parts) > 1 else set()
    own = (
        [re.sub(r"^[\w.]+=(?=[a-z])|^\w+\.(?=\w+=)", "", word) for word in one if word not in common]
        for one in parts
    )
    return [fill(", ".join(words), MAX_LABEL_WIDTH) for words in own]


def _scale_devices(axes: Axes, cases: Sequence[CaseRecord]) -> None:
    """Scale the axis logarithmically, with a tick at each number of devices."""
    devices = [case.case.devices for case in cases]
    ticks_at(axes, devices, log=True)
    axes.set_xlim(min(devices) / 1.25, max(devices) * 1.25)
