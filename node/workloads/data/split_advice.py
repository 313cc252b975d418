"""Proposes the groups and the time by which `hearsay init` holds out the rows of a table."""
# See docs/decisions/data.md#test-rows

import numpy as np

from node.workloads.data.keys import find_identifiers, find_time
from node.workloads.data.reader import Array, Found
from node.workloads.data.resemblance import Labels
from node.workloads.tables.values import has_compact_dates
from protocol.data.key_names import Identifies
from protocol.data.labels import LabelKind
from protocol.wire.node_calls import SplitAdvice

MIN_GROUPS_PER_CLASS = 3
"""One each for training, validation and testing."""
MIN_ROWS_OF_LOG = 20


def advise_split(found: Found, wanted: LabelKind) -> SplitAdvice:
    """Return what the rows of one file suggest."""
    if (raw := found.raw) is None:
        return SplitAdvice()
    labels = Labels.of(found.samples.labels(np.arange(len(found.samples))), wanted)
    time = find_time(raw, labels)
    advice = SplitAdvice(
        time=time.name if time and not time.is_declared else "",
        has_test_set=found.test is not None or found.is_test is not None,
        has_compact_dates=any(map(has_compact_dates, raw.columns)),
    )
    for values, kind in find_identifiers(raw):
        groups = np.unique(values.array, return_inverse=True)[1]
        if values.is_declared or np.isnan(values.array).any() or _decide_classes(groups, labels):
            continue
        if time and kind < Identifies.PERSONS and _share_a_clock(groups, time.array):
            return advice.model_copy(update={"concurrent": values.name})
        return advice.model_copy(update={"group": values.name})
    return advice


def _decide_classes(groups: Array, labels: Labels) -> bool:
    """Return whether holding out groups would hold out whole classes, as with one fault per machine."""
    if not labels.are_classes or groups.max() + 1 < MIN_GROUPS_PER_CLASS:
        return False
    classes_of_pairs = np.unique(labels.values * len(groups) + groups) // len(groups)
    is_confined = np.bincount(classes_of_pairs) < MIN_GROUPS_PER_CLASS
    return bool(is_confined[labels.values].mean() > 0.2)


def _share_a_clock(groups: Array, times: Array) -> bool:
    """Return whether most groups are logged throughout, so that future rows come from the same ones."""
    first = np.full(groups.max() + 1, np.inf)
    last = -first
    np.fmin.at(first, groups, times)
    np.fmax.at(last, groups, times)
    is_long = (last - first > (last.max() - first.min()) / 2) & (np.bincount(groups) >= MIN_ROWS_OF_LOG)
    return bool(is_long[groups].mean() > 0.5)
