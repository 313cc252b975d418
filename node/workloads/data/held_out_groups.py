"""The groups of a device's held-out rows, which a paired test must not treat as independent."""

import numpy as np

from node.workloads.data.reader import Array, Found
from protocol.partition import Indices


def held_out_groups(
    found: Found, own: Indices, validation: Indices, test: Indices
) -> tuple[Indices | None, Indices | None]:
    """Return the numbered groups of the validation rows and of the test rows.

    Both are None unless a device's own rows have several groups: a single person's device predicts for
    that person, so its rows are what varies.
    """
    groups = found.groups
    if groups is None or (groups[own] == groups[own[:1]]).all():
        return None, None
    of_test = groups if found.test is None else found.test_groups
    return _numbered(groups[validation]), None if of_test is None else _numbered(of_test[test])


def _numbered(groups: Array) -> Indices:
    return np.unique(groups, return_inverse=True)[1].astype(np.int64)
