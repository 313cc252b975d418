"""Derives from a site's training rows the scaling that it would use without the other sites."""

from collections.abc import Sequence

import torch

from node.learning.model.own_scaling import INPUTS, OUTPUTS, OwnScaling, numeric_features
from node.learning.scoring import read_labels
from node.learning.source import SampleSource, Share
from protocol.data.columns import Column
from protocol.host.progress import report_progress

FOREIGN_DEVIATIONS = 4
"""The run's value for missing cells is replaced if it lies this far beyond all other values of a site."""
RESOLUTION = 1e-6
"""Relative differences below this are the rounding of float32."""


def input_scaling(samples: SampleSource, columns: Sequence[Column]) -> OwnScaling:
    """Return what standardises each column of numbers or dates; empty if there are none."""
    numeric = numeric_features(columns)
    if not numeric:
        return {}
    places = list(numeric)
    batches = []
    for x, _ in samples.in_batches():
        batches.append(x[:, places].cpu())
        report_progress()
    fills = torch.tensor([(one.fill - one.mean) / one.deviation for one in numeric.values()])
    found = [_of_column(values, fill) for values, fill in zip(torch.cat(batches).T, fills, strict=True)]
    scaling = torch.tensor([[0.0], [1.0], [0.0]]).repeat(1, sum(one.num_features for one in columns))
    scaling[:, places] = torch.tensor(found).T
    return {INPUTS: scaling}


def _of_column(values: torch.Tensor, fill: torch.Tensor) -> tuple[float, float, float]:
    """Return the centre, the scale, and the value that becomes 0.

    The run has filled missing cells. If other sites use another unit, that value is an outlier here.
    """
    others = values[values != fill]
    if len(others) > 1:
        centre, scale = _moments(others)
        distance = max(fill - others.max(), others.min() - fill)
        if scale and distance > FOREIGN_DEVIATIONS * scale:
            return centre, scale, float(fill)
    centre, scale = _moments(values)
    return centre, scale or 1.0, centre


def fitted_labels(share: Share, samples: SampleSource, kind: str) -> torch.Tensor:
    """Return the labels for fitting a baseline, clipped so that its score does not reveal outliers."""
    labels = read_labels(samples, kind)
    if not share.label_range:
        return labels
    centres, radii = labels.new_tensor(share.label_range).T
    return labels.clamp(centres - radii, centres + radii)


def output_scaling(share: Share, of_run: Sequence[tuple[float, float]]) -> OwnScaling:
    """Return what maps the centre and the scale of each output of a regression to those of some labels."""
    labels = fitted_labels(share, share.train, "regression")
    found = []
    for values, (run_centre, run_scale) in zip(labels.T, of_run, strict=True):
        centre, scale = _moments(values)
        factor = scale / run_scale or 1.0
        found.append((centre - factor * run_centre, factor))
    return {OUTPUTS: torch.tensor(found).T.contiguous()}


def _moments(values: torch.Tensor) -> tuple[float, float]:
    """Return the mean and the standard deviation, which is 0 if the values differ only by rounding."""
    deviation, mean = map(float, torch.std_mean(values.double(), correction=0))
    return mean, deviation if deviation > RESOLUTION * abs(mean) else 0.0
