"""The names and statistics that a device sends of its own data before a run."""

import hmac
from pathlib import Path

from node.site.few_rows import with_min_count
from node.workloads.data.datasets import DeviceData
from protocol.data.dictionary import DeclaredData
from protocol.data.header import Header
from protocol.data.identifiers import with_released_labels
from protocol.data.labels import LabelCounts
from protocol.data.private import without_statistics
from protocol.data.schema import DataSummary, Schema
from protocol.data.spelling import list_name, listed, match_names
from protocol.experiment.base.site_files import of_device
from protocol.experiment.experiment import Experiment
from protocol.experiment.site_policy.policy import SitePolicy, refusal
from protocol.host.storage.files import stored_secret
from protocol.wire.messages.from_device import MAX_PART_BYTES

MAX_NAMED_COLUMNS = 300
HASH_KEY = ".hash-key"
"""The file of a site folder with the key of `keyed_fingerprint`."""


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


def released_summary(data: DeviceData, fixed: Schema | None, min_count: int) -> DataSummary:
    """Return the statistics that may leave a device.

    Args:
        data: The data of the device.
        fixed: The schema, if the run has one already. The values of columns that it does not use stay here.
        min_count: The fewest rows behind a category, class or mean.

    Raises:
        BadInput: The labels may not leave, or the site has too few rows.
    """
    summary = data.summary
    settings = data.experiment.data
    if has_own_dictionary_table(data):
        labels = LabelCounts(num_samples=summary.labels.num_samples, shape=summary.labels.shape)
        summary = without_statistics(summary, settings).model_copy(update={"labels": labels, "columns": ()})
    elif has_own_table(data):
        summary = _of_own_table(data, fixed)
    summary = with_min_count(summary, data, min_count)
    return without_statistics(summary, settings) if data.experiment.hides_statistics else summary


def keyed_fingerprint(fingerprint: str, site_folder: Path) -> str:
    """Return an HMAC of a site's data hash, which cannot confirm a guess without the site's key."""
    return hmac.new(stored_secret(site_folder / HASH_KEY), fingerprint.encode(), "sha256").hexdigest()[:32]


def _of_own_table(data: DeviceData, fixed: Schema | None) -> DataSummary:
    """Return the statistics of a table without identifiers, and without the columns that a schema omits."""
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


def check_data(policy: SitePolicy, data: DeviceData) -> None:
    """Raise PolicyRefusal if a policy needs a dictionary or the site's own data, which the run lacks."""
    settings = data.experiment.data
    if policy.needs_dictionary and not isinstance(settings, DeclaredData):
        raise refusal("needs_dictionary", "data.schema_from must name a data dictionary")
    if (policy.min_count or 1) > 1 and (settings.is_users or settings.file) and not data.summary.is_local:
        raise refusal("min_count", "it needs data of each device; write {device} in data.file")


def check_schema(policy: SitePolicy, data: DeviceData, schema: Schema) -> None:
    """Raise PolicyRefusal if a schema needs a column that is not listed."""
    if policy.columns is not None:
        used = [column.name for column in schema.columns if column.num_features]
        found = match_names(used, [column.name for column in data.summary.columns])
        absent = dict.fromkeys(list_name(name) for name in used if name not in found)
        if unlisted := [name for name in absent if not match_names([name], policy.columns)]:
            raise refusal("columns", f"the model needs {listed(unlisted)}")


def describe_statistics(summary: DataSummary, data: DeviceData) -> str:
    """Return a line that says of which columns a released summary has values."""
    if data.experiment.hides_statistics:
        return "sample counts, shapes and names, but no statistics"
    label_columns = data.found.label_columns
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
    if not all(one.is_withheld for one in summary.label_moments):
        kinds["mean and variance"] += label_columns or ["the labels"]
    parts += [f"{kind} of {listed(names, MAX_NAMED_COLUMNS)}" for kind, names in kinds.items() if names]
    return "; ".join(parts)
