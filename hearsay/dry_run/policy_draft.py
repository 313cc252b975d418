"""Writes a site policy that accepts one experiment, for the site's owner to review."""

from math import isfinite
from pathlib import Path

import tomli_w

from hearsay.dry_run.preview import Preview
from node.site.statistics import has_own_table, with_min_count
from protocol.data.spelling import list_name
from protocol.errors import PolicyRefusal
from protocol.experiment.experiment import Experiment
from protocol.experiment.site_policy.checks import file_hash, restricted_features

MIN_COUNT = 5


def draft_policy(preview: Preview, folder: Path) -> str:
    """Return the text of a policy that will be stored in a folder."""

    def relative(file: Path) -> str:
        return str(file.relative_to(folder) if file.is_relative_to(folder) else file)

    experiment = preview.experiment
    code = {relative(file): file_hash(file) for file in preview.code}
    rules = [
        ("files", list(map(relative, preview.files.values())), "The files and folders that may be read."),
        ("columns", _columns(preview), "The columns that may be used. Remove any that identify a person."),
        ("min_count", _min_count(preview), "The fewest rows behind a category, class, mean or score."),
        ("messages", "local", 'With "coordinator", the texts of errors and warnings leave the site.'),
        ("adopt", "auto", 'With "manual", each new model waits for hearsay approve.'),
        ("allow", restricted_features(experiment) or None, "Forbidden unless listed here. Is it intended?"),
        ("components", code or None, "Custom code can read and send anything, so review these files."),
        ("require", _requirements(experiment), "The values that settings must have."),
    ]
    parts = ["# A site policy to start from; see `hearsay docs site-policy`.\n"]
    for name, value, comment in rules:
        if value is not None:
            parts.append(f"# {comment}\n{tomli_w.dumps({name: value})}")
    return "\n".join(parts)


def _columns(preview: Preview) -> list[str] | None:
    """Return the columns that the run reads; None if the data have no named columns."""
    data = preview.data
    settings = preview.experiment.data
    if data is None or not has_own_table(data) or settings.file.endswith(".npz"):
        return None
    features = [list_name(column.name) for column in data.summary.columns] or settings.text_columns
    names = [*features, *data.found.label_columns, settings.group, settings.test]
    return list(dict.fromkeys(filter(None, names)))


def _min_count(preview: Preview) -> int | None:
    """Return the usual limit, or less if that could refuse this experiment; None if it cannot be enforced."""
    if preview.experiment.has_script:
        return None
    if preview.data is None:
        return MIN_COUNT
    try:
        with_min_count(preview.data.summary, preview.experiment, MIN_COUNT)
    except PolicyRefusal:
        return 1
    if preview.summary is None or preview.welcome.start_schema or preview.experiment.data.classes:
        return MIN_COUNT
    # The run is refused if all sites withhold the same class.
    return min([MIN_COUNT, *(size for _, size in preview.data.summary.labels.values)])


def _requirements(experiment: Experiment) -> dict[str, object]:
    required: dict[str, object] = {}
    if experiment.data.label:
        required["data.label"] = experiment.data.label
    if experiment.data.kind == "table":  # this setting can release identifiers
        required["data.categories"] = experiment.data.categories
    if experiment.data.columns:
        required["data.columns"] = experiment.data.columns
    if experiment.model.local:
        required["model.local"] = experiment.model.local
    if experiment.runtime.site_files == "local":
        required["runtime.site_files"] = "local"
    privacy = experiment.privacy
    if privacy.is_on:
        required["privacy.noise_multiplier"] = {"min": privacy.noise_multiplier}
        required["privacy.delta"] = {"max": privacy.delta}
        if privacy.secret:
            required["privacy.secret"] = True
        if isfinite(privacy.max_epsilon):
            required["privacy.max_epsilon"] = {"max": privacy.max_epsilon}
    return required
