"""Keeps the categories, classes and means of few rows at a site."""

from collections.abc import Iterator

from node.site.coarse_statistics import with_coarse_statistics
from node.workloads.data.datasets import DeviceData
from protocol.data.columns import ColumnCounts
from protocol.data.labels import IGNORED, ClassSizes, LabelCounts
from protocol.data.schema import DataSummary, Schema
from protocol.data.spelling import listed, value_key
from protocol.experiment.base.custom_component import is_custom
from protocol.experiment.evaluation import evaluates_mean
from protocol.experiment.experiment import Experiment
from protocol.experiment.site_policy.policy import default_refusal, refusal


def with_min_count(summary: DataSummary, data: DeviceData, min_count: int) -> DataSummary:
    """Return the statistics without any category, class, mean or range of fewer than `min_count` rows.

    Raises PolicyRefusal if the run cannot do without them.
    """
    if min_count == 1 or not summary.is_local:
        return summary
    experiment = data.experiment
    require_enough_rows(summary, min_count)
    if evaluates_mean(experiment) and summary.num_test < min_count:
        raise refusal("min_count", f'training.evaluate = "mean" would score fewer than {min_count} rows')
    exact = summary.columns
    summary = with_coarse_statistics(summary, data, min_count)
    columns = tuple(_without_rare_values(column, min_count) for column in summary.columns)
    withheld = [
        new.name
        for old, new in zip(exact, columns, strict=True)
        if (new.categories, new.is_withheld) != (old.categories, old.is_withheld)
    ]
    labels = summary.labels
    train_classes = _rounded(summary.train_classes, min_count)
    if any(size < min_count for _, size in (*labels.values, *summary.train_classes)):
        labels = _without_rare_classes(labels, len(summary.output_names), min_count)
        withheld.append("the labels")
    notes = summary.notes
    if withheld:
        notes += (f"values that too few rows decide stay at their site: {listed(withheld)}",)
    if experiment.data.kind != "table" and summary.warnings:  # only those of tables never quote a row
        summary = summary.model_copy(update={"warnings": ()})
        notes += ("a site has warnings about its data, which only its own output shows",)
    changes = {"columns": columns, "labels": labels, "train_classes": train_classes, "notes": notes}
    return summary.model_copy(update=changes)


def _without_rare_values(column: ColumnCounts, min_count: int) -> ColumnCounts:
    """Return the counts that may leave; the same object if nothing is rare.

    A few withheld cells count for the largest category, or a column of yes and no would reveal them.
    """
    column = column.without_rare(min_count)
    sizes = dict(column.categories)
    num_withheld = column.num_filled - sum(sizes.values())
    if not (sizes and 0 < num_withheld < min_count):
        return column
    sizes[max(sizes, key=sizes.__getitem__)] += num_withheld
    return column.model_copy(update={"categories": tuple(sizes.items())})


def _without_rare_classes(labels: LabelCounts, num_named: int, min_count: int) -> LabelCounts:
    """Return the counts of the frequent classes; `num_named` indices have a name, and so reveal nothing."""
    values = _rounded(labels.values, min_count)
    numbers = [label for label, _ in values if isinstance(label, int) and label != IGNORED]
    numbers += [0, max(num_named - 1, 0)]
    changes = {"values": values, "least": min(numbers), "largest": max(numbers), "min_count": min_count}
    return labels.model_copy(update=changes)


def _rounded(sizes: ClassSizes, min_count: int) -> ClassSizes:
    """If some classes are rare, return only the others, with multiples of `min_count` as their sizes.

    The rare rows count for the largest class. Otherwise, a subtraction from all rows would give their number.
    """
    frequent = {label: size for label, size in sizes if size >= min_count}
    num_rare = sum(size for _, size in sizes) - sum(frequent.values())
    if not num_rare:
        return sizes
    if frequent:
        frequent[max(frequent, key=frequent.__getitem__)] += num_rare
    return tuple((label, min_count * round(size / min_count)) for label, size in frequent.items())


def require_enough_rows(summary: DataSummary, min_count: int) -> None:
    """Raise PolicyRefusal if the device's whole training set is too small; a base station has none."""
    if min_count > 1 and (summary.num_train or summary.labels.num_samples) < min_count:
        raise refusal("min_count", f"the site has fewer than {min_count} training rows")


def require_second_site(summary: DataSummary, experiment: Experiment, min_count: int) -> None:
    """Raise PolicyRefusal if a custom data set counts as public, but the run can start with one site.

    A data function without a `device` parameter should return the same data at every site. Only a second
    site can confirm that these data are not private.
    """
    is_common_function = is_custom(experiment.data.kind) and not summary.is_local
    if min_count > 1 and is_common_function and experiment.can_start_with([0]):
        raise default_refusal(
            "no second site shows that the data are common to all; give the function the parameter `device`",
            "for public data, join with a site policy that has min_count = 1",
        )


def unfit_scaling(summary: DataSummary, schema: Schema) -> Iterator[str]:
    """Yield warnings if a site's values lie outside the range that the run's normalisation covers."""
    if not schema.max_deviations:
        return
    means = {one.name: one.moments.mean for one in summary.columns if one.num_filled}
    far = [
        one.name
        for one in schema.columns
        if one.limits and not one.limits[0] <= means.get(one.name, one.mean) <= one.limits[1]
    ]
    if far:
        yield (
            f"a site has values far outside the run's scaling, which are clipped: {listed(far)}; check their "
            "units, or declare their ranges in a data dictionary"
        )
    if summary.pixels and schema.pixels:
        scaled = {one.depth for one in schema.pixels.ranges}
        if any(one.depth not in scaled for one in summary.pixels.ranges):
            yield "no site has enough images to send their range, so pixels may be lost; set data.image_range"


def require_known_classes(
    summary: DataSummary, schema: Schema, experiment: Experiment, min_count: int
) -> None:
    """Raise PolicyRefusal if the schema lacks a class that the site has withheld."""
    code = schema.labels
    if code.kind != "classes" or not summary.is_local:
        return
    known = {value_key(one, match_case=code.match_case) for one in code.classes or range(code.num_outputs)}
    rare = [label for label, size in summary.labels.values if size < min_count and label != IGNORED]
    if lacking := [one for one in rare if value_key(one, match_case=code.match_case) not in known]:
        has_function = is_custom(experiment.data.kind)
        place = "the attribute `classes` of the data set" if has_function else "data.classes"
        reason = f"a class of fewer than {min_count} rows is unknown; list all in {place}"
        raise refusal("min_count", reason, f"or remove the rows of {listed(map(str, lacking))}")
