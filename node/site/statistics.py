"""The names and statistics that a device sends of its own data before a run."""

from collections.abc import Sequence

from node.workloads.data.datasets import DeviceData
from protocol.data.dictionary import DeclaredData
from protocol.data.header import Header
from protocol.data.identifiers import with_released_labels
from protocol.data.labels import IGNORED, LabelCounts
from protocol.data.schema import DataSummary, Schema
from protocol.data.spelling import list_name, listed, match_names, value_key
from protocol.experiment.base.site_files import of_device
from protocol.experiment.evaluation import evaluates_mean
from protocol.experiment.experiment import Experiment
from protocol.experiment.site_policy.policy import SitePolicy, refusal
from protocol.wire.messages.from_device import MAX_PART_BYTES

MAX_NAMED_COLUMNS = 300


def has_own_table(data: DeviceData) -> bool:
    """Return whether the data are a table that only this device has."""
    return data.summary.is_local and data.experiment.data.kind == "table"


def has_own_dictionary_table(data: DeviceData) -> bool:
    """Return whether the data are a table that only this device has, and that it reads by a dictionary."""
    return has_own_table(data) and isinstance(data.experiment.data, DeclaredData)


def sends_summary(experiment: Experiment, device: int, summary: DataSummary) -> bool:
    """Return whether a device sends its summary. Of common data, the coordinator needs only one."""
    return summary.is_local or device == 0 or experiment.has_late_devices


def header_of(data: DeviceData) -> Header:
    """Return the column names of a device's table, or the fingerprint of a common one."""
    if not data.summary.is_local:
        return Header(common_fingerprint=data.summary.fingerprint)
    features = dict.fromkeys(list_name(column.name) or column.name for column in data.summary.columns)
    header = Header(features=tuple(features), unmatched_ignores=data.found.unmatched_ignores)
    if len(header.model_dump_json().encode()) > MAX_PART_BYTES // 2:
        return Header(unmatched_ignores=header.unmatched_ignores)
    return header


def released_summary(data: DeviceData, fixed: Schema | None) -> DataSummary:
    """Return the statistics that may leave a device unless it has a site policy.

    Args:
        data: The data of the device.
        fixed: The schema, if the run has one already. The values of columns that it does not use stay here.

    Raises:
        BadInput: The labels may not leave.
    """
    if not has_own_table(data):
        return data.summary
    if has_own_dictionary_table(data):
        return _sizes_only(data.summary)
    settings = data.experiment.data
    settings = settings.model_copy(update={"file": of_device(settings.file, data.device)})
    known = fixed.labels.classes if fixed else ()
    summary = with_released_labels(data.summary, data.found.label_columns, settings, known)
    if fixed is None:
        return summary
    wanted = [column.name for column in fixed.columns if column.num_features]
    used = set(match_names(wanted, [column.name for column in summary.columns]).values())
    columns = tuple(one if k in used else one.withheld() for k, one in enumerate(summary.columns))
    warnings = summary.warnings
    texts = [one for k, one in enumerate(columns) if k in used and one.kind == "categories"]
    if inherited := [one.name for one in texts if one.num_filled and not one.categories]:
        warnings += (
            f"all sites get the values that the run's schema already has of {listed(inherited)}; if they are "
            "identifiers, start a new run without model.start_from and data.schema_from",
        )
    return summary.model_copy(update={"columns": columns, "warnings": warnings})


def _sizes_only(summary: DataSummary) -> DataSummary:
    """Return the numbers of rows and the hashes. A statistic that is not named here stays."""
    return DataSummary(
        is_local=summary.is_local,
        fingerprint=summary.fingerprint,
        common_test=summary.common_test,
        num_train=summary.num_train,
        num_test=summary.num_test,
        form=summary.form,
        encoder=summary.encoder,
        label_kind=summary.label_kind,
        labels=LabelCounts(num_samples=summary.labels.num_samples, shape=summary.labels.shape),
    )


def with_min_count(summary: DataSummary, experiment: Experiment, min_count: int) -> DataSummary:
    """Return the statistics without any category, class or mean of fewer than `min_count` rows.

    Raises PolicyRefusal if the run cannot do without them.
    """
    if min_count == 1 or not (experiment.data.is_users or experiment.data.file):
        return summary
    too_few = f"fewer than {min_count} rows"
    if not summary.is_local:
        raise refusal("min_count", "it needs data of each device; write {device} in data.file")
    require_enough_rows(summary, min_count)
    if evaluates_mean(experiment) and summary.num_test < min_count:
        raise refusal("min_count", f'training.evaluate = "mean" would score {too_few}')
    if any(size < min_count for _, size in summary.train_classes):
        if experiment.task.balances_classes:
            raise refusal("min_count", f"a class has {too_few}; list task.class_weights instead of balancing")
        summary = summary.model_copy(update={"train_classes": ()})
    columns = tuple(column.without_rare(min_count) for column in summary.columns)
    withheld = [new.name for old, new in zip(summary.columns, columns, strict=True) if new is not old]
    labels = summary.labels
    frequent = [label for label, size in labels.values if size >= min_count]
    if len(frequent) < len(labels.values):
        if not frequent:
            raise refusal("min_count", f"each class has {too_few}")
        numbers = [0, *(label for label in frequent if isinstance(label, int) and label != IGNORED)]
        # With the true sizes of the other classes, a subtraction would give that of the rare one.
        values = tuple((label, min_count) for label in frequent)
        labels = labels.model_copy(update={"values": values, "least": min(numbers), "largest": max(numbers)})
        withheld.append("the labels")
    warnings = summary.warnings
    if withheld:
        warnings += (f"a site policy withholds values of {too_few} in: {listed(withheld)}",)
    return summary.model_copy(update={"columns": columns, "labels": labels, "warnings": warnings})


def require_enough_rows(summary: DataSummary, min_count: int) -> None:
    """Raise PolicyRefusal if the device's whole training set is too small; a base station has none."""
    if min_count > 1 and (summary.num_train or summary.labels.num_samples) < min_count:
        raise refusal("min_count", f"the site has fewer than {min_count} training rows")


def check_dictionary(policy: SitePolicy, data: DeviceData) -> None:
    """Raise PolicyRefusal if a policy needs a data dictionary, and the data are not read by one."""
    if policy.needs_dictionary and not isinstance(data.experiment.data, DeclaredData):
        raise refusal("needs_dictionary", "data.schema_from must name a data dictionary")


def check_schema(policy: SitePolicy, data: DeviceData, schema: Schema) -> None:
    """Raise PolicyRefusal if a schema needs a column that is not listed, or lacks a withheld class."""
    if policy.columns is not None:
        used = [column.name for column in schema.columns if column.num_features]
        found = match_names(used, [column.name for column in data.summary.columns])
        absent = dict.fromkeys(list_name(name) for name in used if name not in found)
        if unlisted := [name for name in absent if not match_names([name], policy.columns)]:
            raise refusal("columns", f"the model needs {listed(unlisted)}")
    code = schema.labels
    if code.kind == "classes" and data.summary.is_local:
        known = {
            value_key(one, match_case=code.match_case) for one in code.classes or range(code.num_outputs)
        }
        rare = [label for label, size in data.summary.labels.values if size < policy.min_count]
        if lacking := [one for one in rare if value_key(one, match_case=code.match_case) not in known]:
            reason = f"a class of fewer than {policy.min_count} rows is unknown; list all in data.classes"
            raise refusal("min_count", reason, f"or remove the rows of {listed(map(str, lacking))}")


def describe_statistics(summary: DataSummary, label_columns: Sequence[str]) -> str:
    """Return a line that says of which columns a summary has values."""
    kinds: dict[str, list[str]] = {"categories with counts": [], "mean and variance": [], "no values": []}
    for column in summary.columns:
        if column.categories:
            kinds["categories with counts"].append(f"{column.name} ({len(column.categories):,})")
        elif column.kind in ("numbers", "dates") and column.num_filled:
            kinds["mean and variance"].append(column.name)
        else:
            kinds["no values"].append(column.name)
    if summary.encoder:  # its vectors have hundreds of features
        kinds["mean and variance"] = list(dict.fromkeys(map(list_name, kinds["mean and variance"])))
    parts = ["sample counts"]
    if summary.labels.values:
        labels = listed(label_columns) or "the labels"
        parts.append(f"classes with counts of {labels} ({len(summary.labels.values):,})")
    if summary.label_moments:
        kinds["mean and variance"] += label_columns or ["the labels"]
    parts += [f"{kind} of {listed(names, MAX_NAMED_COLUMNS)}" for kind, names in kinds.items() if names]
    return "; ".join(parts)
