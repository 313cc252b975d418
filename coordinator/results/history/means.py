"""Means over devices, in which the metrics of a local test set count by its samples."""

from collections.abc import Collection, Mapping, Sequence
from statistics import fmean

from protocol.wire.class_counts import BALANCED_ACCURACY, MACRO_F1, ClassCount, ClassReport, count_metrics


def mean_over_devices(values: Mapping[int, float], num_test: Sequence[int] = ()) -> float:
    """Return the mean of values by device; num_test: test samples of every device, empty if equal."""
    weights = [num_test[device] for device in values] if num_test else []
    return fmean(values.values(), weights if any(weights) else None)


def pooled_counts(reports: Collection[ClassReport]) -> list[ClassCount] | None:
    """Return the counts of all local test sets together; empty if some lack, None for a common test set."""
    if all(report.counts is None for report in reports):
        return None
    totals: dict[int, ClassCount] = {}
    for report in reports:
        if not report.counts:
            return []
        for k, labels, predicted, correct in report.counts:
            total = totals.get(k, (k, 0, 0, 0))
            totals[k] = k, total[1] + labels, total[2] + predicted, total[3] + correct
    return list(totals.values())


def with_pooled(means: dict[str, float], reports: Collection[ClassReport]) -> dict[str, float]:
    """Replace means over local test sets by pooled metrics: a site without a rare class inflates them."""
    if (counts := pooled_counts(reports)) is None:
        return means
    others = {name: mean for name, mean in means.items() if name not in (BALANCED_ACCURACY, MACRO_F1)}
    return dict(sorted((others | count_metrics(counts)).items()))
