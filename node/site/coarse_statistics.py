"""The rule for the means, deviations and ranges that leave a site: clamp the extreme rows, then round."""

# See docs/decisions/sites.md#statistics
from collections.abc import Iterator
from math import ceil, floor, log2

import numpy as np
import numpy.typing as npt

from node.workloads.data.datasets import DeviceData
from node.workloads.data.image_reader import ImageReader
from node.workloads.data.integers import probed_values
from node.workloads.encoders.reader import EncodedReader
from node.workloads.tables.values import moments_of
from protocol.data.columns import ColumnCounts
from protocol.data.pixels import PixelCounts, PixelRange, usual_range
from protocol.data.precision import WITHHELD, Moments, needs_float64, pooled
from protocol.data.schema import DataSummary
from protocol.host.progress import report_progress

type Floats = npt.NDArray[np.float64]


def with_coarse_statistics(summary: DataSummary, data: DeviceData, min_count: int) -> DataSummary:
    """Return a site's data summary with statistics coarsened so that they hide individual rows.

    Extreme rows are clamped, and the means, standard deviations and pixel ranges are then rounded.
    """
    columns = tuple(_columns(summary, data, min_count))
    changes: dict[str, object] = {"min_rows": _min_rows(min_count), "columns": columns}
    if summary.label_moments or summary.labels.offsets:
        labels = data.found.samples.labels(data.rows.train)
        outputs = labels.reshape(len(labels), -1).astype(np.float64).T
        moments = [coarse_moments(one, min_count) for one in outputs]
        offsets = [one.mean if old else 0 for one, old in zip(moments, summary.labels.offsets, strict=False)]
        changes["labels"] = summary.labels.model_copy(update={"offsets": tuple(offsets) * any(offsets)})
        if summary.label_moments:
            changes["label_moments"] = tuple(_of_rows(one, len(labels)) for one in moments)
    if summary.integers and data.experiment.data.standardise and not data.experiment.privacy.is_on:
        samples = probed_values(data.found.samples, data.rows.train)
        lows = np.array([one.min() for one in samples])
        highs = np.array([one.max() for one in samples])
        changes["integers"] = _clamped_and_rounded(np.concatenate(samples), _bounds(lows, highs, min_count))
    if summary.pixels:
        changes["pixels"] = _pixels(summary.pixels, data, min_count)
    return summary.model_copy(update=changes)


def coarse_moments(x: Floats, min_count: int) -> Moments:
    """Return the mean and variance of `x` (one value per row), clamped and rounded for privacy.

    The result is `WITHHELD` if too few rows would determine these statistics.
    """
    return _clamped_and_rounded(x, _bounds(x, x, min_count))


def _min_rows(min_count: int) -> int:
    """Return how many rows a site needs for `min_count` rows to remain after clamping both extremes."""
    return min_count + 2 * (min_count - 1)


def _bounds(lows: Floats, highs: Floats, min_count: int) -> tuple[float, float] | None:
    """Return the `min_count`-th smallest and largest values, as bounds for clamping outliers.

    The result is None if too few rows would determine the statistics, which must then be withheld.

    Args:
        lows: The smallest number of each row.
        highs: The largest number of each row.
        min_count: The rank.
    """
    if len(lows) >= min_count and lows.min() == highs.max():
        return lows[0], lows[0]
    if len(lows) < _min_rows(min_count):
        return None
    low = np.partition(lows, min_count - 1)[min_count - 1]
    high = np.partition(highs, -min_count)[-min_count]
    return (low, high) if low < high else None


def _clamped_and_rounded(x: Floats, bounds: tuple[float, float] | None) -> Moments:
    """Return the rounded mean and variance of `x` clamped to `bounds`, or `WITHHELD` without bounds.

    The standard deviation is rounded to a power of two, and the mean to a multiple of half that power.
    """
    if bounds is None:
        return WITHHELD
    x = x.clip(*bounds)
    mean, deviation = pooled([(len(x), moments_of(x))])
    if not deviation:
        return Moments(mean=mean, squares=0)
    rounded = 2.0 ** round(log2(deviation))
    # In a column of mostly one value, the distance of the mean from it is proportional to the bound. Unless
    # that distance is scaled with the deviation, the two roundings together can give the bound away.
    median = float(np.median(x))
    mean = median + (mean - median) / deviation * rounded
    step = rounded / 2
    return Moments(mean=step * round(mean / step), squares=rounded**2)


def _of_rows(moments: Moments, num_rows: int) -> Moments:
    """Convert the variance in `moments` to the sum of squared deviations over `num_rows` rows."""
    return moments.model_copy(update={"squares": num_rows * moments.squares})


def _columns(summary: DataSummary, data: DeviceData, min_count: int) -> Iterator[ColumnCounts]:
    values = {one.name: one.array for one in data.found.samples.column_values()}
    rows = data.rows.not_held_out
    for column in summary.columns:
        if column.kind not in ("numbers", "dates") or not column.num_filled:
            yield column
            continue
        report_progress()
        x = values[column.name][rows].astype(np.float64)
        moments = coarse_moments(x[~np.isnan(x)], min_count)
        if moments.is_withheld:
            yield column.withheld().model_copy(update={"is_rare": column.kind == "numbers"})
            continue
        is_blurred = column.kind == "numbers" and needs_float64(*pooled([(1, moments)]))
        sums = _of_rows(moments, column.num_filled)
        # Only as float32 do the equal constants of several sites have a pooled deviation of exactly 0.
        mean = float(np.float32(sums.mean)) if column.kind == "numbers" and not sums.squares else sums.mean
        changes = {"total": column.num_filled * mean, "squares": sums.squares}
        yield column.model_copy(update=changes | {"unrounded": sums if is_blurred else None})


def _pixels(counts: PixelCounts, data: DeviceData, min_count: int) -> PixelCounts:
    """Return the pixel statistics with value ranges coarsened so that they reveal no single image.

    The clamped range of images with over 8 bits is widened to a standard bit depth, or to round numbers.
    """
    ranges = [one for one in counts.ranges if one.depth == "8-bit"]
    reader = data.found.samples.raw if isinstance(data.found.samples, EncodedReader) else data.found.samples
    if len(ranges) == len(counts.ranges):
        return counts
    of_images = reader.probed_ranges() if isinstance(reader, ImageReader) else []
    for depth in sorted({one.depth for one in of_images} - {"8-bit"}):
        lows, highs = np.array([(one.low, one.high) for one in of_images if one.depth == depth]).T
        if bounds := _bounds(lows, highs, min_count):
            low, high = bounds
            found = PixelRange(depth=depth, low=low, high=high)
            if (usual := usual_range(found)) is found:
                step = 2.0 ** floor(log2(high - low))
                usual = PixelRange(depth=depth, low=step * floor(low / step), high=step * ceil(high / step))
            ranges.append(usual)
    return counts.model_copy(update={"ranges": tuple(ranges)})
