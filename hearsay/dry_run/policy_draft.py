"""Writes a site policy that accepts one experiment, for the site's owner to review."""

from decimal import ROUND_CEILING, Context
from math import isfinite
from pathlib import Path

import tomli_w

from hearsay.dry_run.preview import Preview
from node.site.statistics import has_own_dictionary_table, has_own_table
from protocol.data.spelling import list_name
from protocol.experiment.site_policy.checks import file_hash, has_seeded_noise, restricted_features
from protocol.experiment.site_policy.policy import MIN_COUNT

LEAST_EPSILON = 0.01
"""A required range of `privacy.epsilon` must exclude 0, which turns privacy off."""


def draft_policy(preview: Preview, folder: Path) -> str:
    """Return the text of a policy that will be stored in a folder."""

    def relative(file: Path) -> str:
        return str(file.relative_to(folder) if file.is_relative_to(folder) else file)

    experiment = preview.experiment
    code = {relative(file): file_hash(file) for file in preview.code}
    has_dictionary = preview.data is not None and has_own_dictionary_table(preview.data)
    rules = [
        ("files", list(map(relative, preview.files.values())), "The files and folders that may be read."),
        ("columns", _columns(preview), "The columns that may be used. Remove any that identify a person."),
        ("needs_dictionary", has_dictionary or None, "Without a data dictionary, statistics would leave."),
        ("min_count", _min_count(preview), "The fewest rows behind a category, class, mean or score."),
        ("messages", "local", 'With "coordinator", the texts of errors and warnings leave the site.'),
        ("adopt", "auto", 'With "manual", each new model waits for hearsay approve.'),
        ("max_epsilon", _max_epsilon(preview), "Of one run. max_total_epsilon limits the sum over all runs."),
        ("allow", restricted_features(experiment) or None, "Forbidden unless listed here. Is it intended?"),
        ("components", code or None, "Custom code can read and send anything, so review these files."),
        ("require", _requirements(preview), "The values that settings must have."),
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
    if data is None or not has_own_table(data) or settings.is_array:
        return None
    features = [list_name(column.name) for column in data.summary.columns] or settings.text_columns
    names = [*features, *data.found.label_columns, settings.group, settings.time, settings.test]
    return list(dict.fromkeys(filter(None, names)))


def _min_count(preview: Preview) -> int | None:
    """Return the usual limit; None if it cannot be enforced."""
    has_common_data = preview.data is not None and not preview.data.summary.is_local
    return None if preview.experiment.has_script or has_common_data else MIN_COUNT


def _max_epsilon(preview: Preview) -> float | None:
    """Return the experiment's budget, or else its epsilon rounded up; None if neither is a known bound."""
    privacy = preview.experiment.privacy
    if not (privacy.is_on and privacy.secret):
        return None
    if preview.allowance and not privacy.epsilon:
        epsilon = Context(prec=2, rounding=ROUND_CEILING).create_decimal(preview.allowance.planned.epsilon)
        return min(float(epsilon), privacy.budget) or None
    return privacy.budget if isfinite(privacy.budget) else None


def _requirements(preview: Preview) -> dict[str, object]:
    experiment = preview.experiment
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
    if experiment.aggregation.is_secure:
        required["aggregation.secure"] = True
    privacy = experiment.privacy
    if privacy.is_on:
        if not _max_epsilon(preview):  # which holds for any way of choosing the noise
            noise = {"min": privacy.noise_multiplier}
            limit = {"min": min(LEAST_EPSILON, privacy.epsilon), "max": privacy.epsilon}
            required |= {"privacy.epsilon": limit} if privacy.epsilon else {"privacy.noise_multiplier": noise}
            if isfinite(privacy.max_epsilon):
                required["privacy.max_epsilon"] = {"max": privacy.max_epsilon}
        required["privacy.delta"] = {"max": privacy.delta}
        if privacy.secret or has_seeded_noise(experiment):
            required["privacy.secret"] = privacy.secret
        if privacy.test_scores == "local":
            required["privacy.test_scores"] = "local"
    return required
