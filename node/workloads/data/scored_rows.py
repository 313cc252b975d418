"""Which rows of a common test set a device scores."""
# See docs/decisions/0470-who-scores-which-test-rows.md

import numpy as np

from protocol.data.labels import IGNORED
from protocol.partition import Indices, Labels
from protocol.random_streams import Purpose, stream

MIN_PART_ROWS = 500
MIN_CLASS_ROWS = 10
"""With fewer rows of a class in each part, the mean of the parts' macro F1 is not that of the whole set."""


def stratified_parts(classes: Labels, max_parts: int, seed: int) -> list[Indices]:
    """Return random parts of a test set, each with an equal share of every class; empty if it stays whole."""
    sizes = np.unique(classes[classes != IGNORED], return_counts=True)[1]
    num_parts = min(max_parts, sizes.sum() // MIN_PART_ROWS, *(sizes // MIN_CLASS_ROWS))
    if num_parts < 2:
        return []
    order = stream(seed, Purpose.EVALUATED_DEVICES, a=1).permutation(len(classes))
    order = order[np.argsort(classes[order], kind="stable")]
    return [np.sort(order[part::num_parts]) for part in range(num_parts)]
