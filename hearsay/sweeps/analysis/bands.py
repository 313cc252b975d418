"""Mean of the curves of several seeds, with a band. It needs no pandas, which the dashboard may lack."""

from collections.abc import Sequence
from dataclasses import dataclass
from math import nan

import numpy as np

from hearsay.sweeps.points.intervals import ROUNDING, estimate
from protocol.arrays import Floats

MAX_POINTS = 400
"""Most points of a curve; a figure as wide as a page shows no more."""


@dataclass(frozen=True)
class SeedCurve:
    """Mean of the runs that differ only in their seed; arrays of shape (num_points,)."""

    label: str
    x: Floats
    mean: Floats
    low: Floats
    """Lower end of the band; nan where there is none."""
    high: Floats
    num_runs: int
    is_cut: bool
    """Whether any run goes on where the curve ends."""
    is_interpolated: bool = False
    """Whether the runs were evaluated at different x, and averaged at the same x."""
    is_held: bool = False
    """Whether any run ends before the curve does, and keeps its last value."""


@dataclass(frozen=True)
class Trace:
    """Curves of one run."""

    x: Floats
    """Shape (num_points,)."""
    over_devices: Floats
    """Mean, lowest and highest device, shape (3, num_points)."""
    is_final: bool = False
    """Whether its last value is the result of the run, which also holds at any larger x."""


def mean_curve(
    name: str, traces: Sequence[Trace], band: str, max_points: int = MAX_POINTS
) -> SeedCurve | None:
    """Interpolate the runs linearly over the range of x that all of them cover; None if there is none.

    A final trace covers all x from its start, so the mean of such traces ends at the mean of their results.
    band: "seed" for the confidence interval of the mean, "std" for the standard deviation over the runs,
    "device" for the range over devices.
    """
    start, longest = max(trace.x[0] for trace in traces), max(trace.x[-1] for trace in traces)
    end = min(longest if trace.is_final else trace.x[-1] for trace in traces)
    if start > end:
        return None
    places = np.unique(np.concatenate([trace.x for trace in traces]))
    places = places[(start <= places) & (places <= end)]
    if len(places) > max_points:
        places = np.linspace(start, end, max_points)
    runs = np.array([[np.interp(places, trace.x, row) for row in trace.over_devices] for trace in traces])
    is_cut = bool(longest > (1 + ROUNDING) * end)
    is_held = any((1 + ROUNDING) * trace.x[-1] < end for trace in traces)
    is_interpolated = not all(np.isin(places[places < trace.x[-1]], trace.x).all() for trace in traces)
    return SeedCurve(name, places, *_mean_and_band(runs, band), len(traces), is_cut, is_interpolated, is_held)


def mean_per_evaluation(name: str, traces: Sequence[Trace], band: str) -> SeedCurve:
    """Average both x and the values of the runs at their first evaluation, at their second, and so on."""
    length = min(len(trace.x) for trace in traces)
    places = np.mean([trace.x[:length] for trace in traces], axis=0)
    runs = np.array([trace.over_devices[:, :length] for trace in traces])
    is_cut = any(len(trace.x) > length for trace in traces)
    return SeedCurve(name, places, *_mean_and_band(runs, band), len(traces), is_cut)


def spread(values: Floats, band: str) -> float:
    """Return the sample standard deviation for "std", else half the interval; nan for one value."""
    found = estimate(values)
    if found is None or found.half_width is None:
        return nan
    return float(values.std(ddof=1)) if band == "std" else found.half_width


def _mean_and_band(runs: Floats, band: str) -> tuple[Floats, Floats, Floats]:
    """Return the mean and both ends of the band; runs has the shape (num_runs, 3, num_points)."""
    mean = runs[:, 0].mean(axis=0)
    if band == "device":
        return mean, runs[:, 1].min(axis=0), runs[:, 2].max(axis=0)
    half = np.array([spread(column, band) for column in runs[:, 0].T])
    return mean, mean - half, mean + half
