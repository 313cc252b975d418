"""Lists rare classes that all sites have, which each site alone would withhold as identifiers."""

import re

from protocol.data.identifiers import (
    FREQUENT_CATEGORY_ROWS,
    MAX_RARE_CLASSES,
    are_scattered,
    is_named_like_identifier,
)
from protocol.data.schema import IDENTICAL_SITES
from protocol.experiment.experiment import Experiment
from protocol.wire.node_calls import Description

NOTE = (
    "note: every site has all classes, so data.classes lists them, and sites send their counts; if they name "
    "persons, remove that list before you share the experiment"
)


def shared_classes(experiment: Experiment, described: Description) -> list[str]:
    """Return the value for `data.classes`; empty if none is needed, or if listing them might disclose one.

    This host has read them, and each site has all of them. Sites may number their persons alike or share
    them, though. So no name may have a digit, and most need a word in lower case, unlike proper names.
    """
    data = experiment.data
    names = [one for one in described.classes if isinstance(one, str) and not any(map(str.isdigit, one))]
    sites = described.samples_per_class
    if not experiment.has_site_data or data.kind != "table" or data.classes or experiment.model.start_from:
        return []
    if (
        data.schema_from
        or len(sites) < max(2, experiment.devices)
        or IDENTICAL_SITES in described.data_warnings
    ):
        return []
    if not all(len(sizes) == len(names) and all(sizes) for sizes in sites):
        return []
    if 2 * sum(any(map(str.islower, re.split(r"[\W_]", name))) for name in names) <= len(names):
        return []
    if any(is_named_like_identifier(column, names) for column in data.label_columns or ["label"]):
        return []
    are_rare = any(
        are_scattered(sizes, sum(sizes), FREQUENT_CATEGORY_ROWS, MAX_RARE_CLASSES) for sizes in sites
    )
    return names if are_rare else []
