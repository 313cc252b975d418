"""Mean of the curves of several seeds, with a band. It needs no pandas, which the dashboard may lack."""

from collections.abc import Sequence
from dataclasses import dataclass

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


@dataclass(frozen=True)
class Trace:
    """Curves of one run."""

    x: Floats
    """Shape (num_points,)."""
    over_devices: Floats
    """Mean, lowest and highest device, shape (3, num_points)."""


def mean_curve(
    name: str, traces: Sequence[Trace], band: str, max_points: int = MAX_POINTS
) -> SeedCurve | None:
    """Interpolate the runs linearly over the range of x that all of them cover; None if there is none.

    band: "seed" for the confidence interval of the mean, "device" for the range over devices.
    """
    start, end = max(trace.x[0] for trace in traces), min(trace.x[-1] for trace in traces)
    if start > end:
        return None
    places = np.unique(np.concatenate([trace.x for trace in traces]))
    places = places[(start <= places) & (places <= end)]
    if len(places) > max_points:
        places = np.linspace(start, end, max_points)
    runs = np.array([[np.interp(places, trace.x, row) for row in trace.over_devices] for trace in traces])
    means, low, high = runs[:, 0], runs[:, 1].min(axis=0), runs[:, 2].max(axis=0)
    mean = means.mean(axis=0)
    if band == "seed":
        half = np.array([found.half_width for column in means.T if (found := estimate(column))], float)
        low, high = mean - half, mean + half
    is_cut = any(trace.x[-1] > (1 + ROUNDING) * end for trace in traces)
    return SeedCurve(name, places, mean, low, high, len(traces), is_cut)
