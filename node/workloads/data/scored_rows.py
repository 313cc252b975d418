"""Which rows of a common test set a device scores."""
# See docs/decisions/results.md#test-scores

from collections.abc import Sequence

import numpy as np

from node.learning.source import Owners
from node.workloads.data.reader import Found
from node.workloads.data.split import Split
from protocol.data.labels import IGNORED
from protocol.data.spelling import value_key
from protocol.experiment.sections.learning import Data
from protocol.partition import Indices, Labels
from protocol.random_streams import Purpose, stream
from protocol.wire.messages.from_device import MAX_NAME_CHARACTERS

MIN_PART_ROWS = 500
MIN_CLASS_ROWS = 10
"""With fewer rows of a class in each part, the mean of the parts' macro F1 is not that of the whole set."""


def stratified_parts(classes: Labels, max_parts: int, seed: int) -> list[Indices]:
    """Return random parts of a test set, each with an equal share of every class; empty if it stays whole."""
    sizes = np.unique(classes[classes != IGNORED], return_counts=True)[1].tolist()
    num_parts = min(max_parts, sum(sizes) // MIN_PART_ROWS, *(size // MIN_CLASS_ROWS for size in sizes))
    if num_parts < 2:
        return []
    order = stream(seed, Purpose.EVALUATED_DEVICES, a=1).permutation(len(classes))
    order = order[np.argsort(classes[order], kind="stable")]
    return [np.sort(order[part::num_parts]) for part in range(num_parts)]


def owned_rows(
    found: Found, rows: Split, parts: Sequence[Indices], data: Data
) -> tuple[Owners, Indices] | None:
    """Return the clients that own the groups of test rows, and these rows; None if most have no owner.

    parts: the indices of each client among `rows.train`.
    """
    of_test = found.groups if found.test is None else found.test_groups
    are_clients = data.is_users and data.kind != "problems"  # whose groups are topics that all should learn
    if data.partition != "groups" or not are_clients or found.groups is None or of_test is None:
        return None
    groups = [np.unique(found.groups[rows.train[part]]).tolist() for part in parts]
    exact = {name: part for part, names in enumerate(groups) for name in names}
    alike = {value_key(name, match_case=data.match_case): part for name, part in exact.items()}
    names, places = np.unique(of_test[rows.test], return_inverse=True)
    owners = np.array(
        [
            exact.get(name, alike.get(value_key(name, match_case=data.match_case), -1))
            for name in names.tolist()
        ]
    )[places]
    is_owned = owners >= 0
    if 2 * is_owned.sum() < len(owners):
        return None
    return Owners(
        names=[str(own[0])[:MAX_NAME_CHARACTERS] if len(own) == 1 else "" for own in groups],
        num_train=[len(part) for part in parts],
        rows=_by_owner(owners[is_owned], len(parts)),
    ), rows.test[is_owned]


def dealt_rows(train_classes: Labels, parts: Sequence[Indices], test_classes: Labels, seed: int) -> Owners:
    """Split the test rows among the clients, so that each client's classes match its training data.

    This is systematic sampling, so each client gets its exact quota rounded up or down. The rows of a class
    on which nobody trains are dealt in proportion to all training rows.

    Args:
        train_classes: The class of each training row.
        parts: The indices of each client's training rows.
        test_classes: The class of each test row.
        seed: The seed of the experiment.
    """
    sizes = [len(part) for part in parts]
    holders = np.repeat(np.arange(len(parts)), sizes)
    held_classes = train_classes[np.concatenate(parts)]
    rng = stream(seed, Purpose.TEST_MIX)
    owners = np.empty(len(test_classes), np.int64)
    for label in np.unique(test_classes):
        rows = rng.permutation(np.flatnonzero(test_classes == label))
        candidates = holders[held_classes == label] if label in held_classes else holders
        places = (np.arange(len(rows)) * len(candidates) + rng.integers(len(candidates))) // len(rows)
        owners[rows] = candidates[places]
    return Owners(names=[""] * len(parts), num_train=sizes, rows=_by_owner(owners, len(parts)))


def _by_owner(owners: Indices, num_clients: int) -> list[Indices]:
    """Return the indices of the rows of each client, given the owner of each row."""
    ends = np.bincount(owners, minlength=num_clients).cumsum()
    return np.split(np.argsort(owners, kind="stable"), ends[:-1])
