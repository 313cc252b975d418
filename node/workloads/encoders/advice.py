"""`node --advise`: what `hearsay init` needs to know of a table to choose its encoder."""

from collections.abc import Iterator
from contextlib import suppress
from itertools import chain
from math import prod
from os.path import lexists
from statistics import median

import numpy as np

from node.workloads.data.reader import Array
from node.workloads.encoders import signal
from node.workloads.tables.table import Table, read_table
from protocol.data.columns import ColumnCounts
from protocol.data.encoder import Advice
from protocol.errors import BadInput
from protocol.experiment.base.site_files import of_device
from protocol.experiment.experiment import Experiment

MIN_READINGS = 16
"""Shorter windows have too few frequencies, and are better read as a table."""
MIN_COLUMNS = 64
MIN_ROWS = 20
MAX_ROWS = 600
MAX_VALUES = 2**23
MARGIN = 0.1
"""The gain in the explained variance of the labels that overrules what the shape of the samples suggests."""
MIN_WORDS = 3
UNSPACED = "\u0e00"
"""From this character on come the scripts that put no spaces between words, such as Thai and Chinese."""


def advise(experiment: Experiment) -> Advice:
    """Inspect the table of the first device on this host; one that cannot be read gets no advice."""
    data = experiment.data
    files = dict.fromkeys(of_device(data.file, device) for device in range(experiment.devices))
    # With an encoder, the matrix of an npz file stays whole.
    data = data.model_copy(update={"encoder": "signal" if data.is_array else "none"})
    tables = (read_table(file, data, numeric_labels=False) for file in files if lexists(file))
    with suppress(BadInput, StopIteration):  # reading it for the run explains the error
        table = next(tables)
        if table.samples is not None:
            # The gaps of a matrix are filled if it is read as a table, whereas the encoder refuses them.
            has_gaps = table.samples.ndim == 2 and any(map(_has_gaps, chain([table], tables)))
            return Advice(are_signals=not has_gaps and _are_signals(table.samples, table.labels))
        counts = table.count(slice(None))
        unused = [one for one in counts if _is_unused(one)]
        return Advice(texts=tuple(_prose(table, unused)), has_features=len(unused) < len(counts))
    return Advice()


def _has_gaps(table: Table) -> bool:
    return table.samples is None or not np.isfinite(table.samples).all()


def _is_unused(column: ColumnCounts) -> bool:
    if column.kind == "categories":
        return 2 * sum(size for _, size in column.categories) < column.num_filled or column.is_empty
    return column.is_empty


def _prose(table: Table, unused: list[ColumnCounts]) -> Iterator[str]:
    """Yield the columns whose cells are sentences rather than identifiers or names."""
    names = {column.name for column in unused}
    for column in table.values:
        if column.name in names:
            texts = column.texts()[:MAX_ROWS]
            words = [len(text.split()) + sum(letter >= UNSPACED for letter in text) // 2 for text in texts]
            if words and median(words) >= MIN_WORDS:
                yield column.name


def _are_signals(x: Array, labels: Array) -> bool:
    """Return whether the features of signals suit some samples better than their single values."""
    shape = x.shape[1:]
    has_channels = len(shape) == 2 and x.dtype != np.uint8 and max(shape) >= max(MIN_READINGS, 2 * min(shape))
    if not prod(shape) or not (has_channels or (len(shape) == 1 and shape[0] >= MIN_COLUMNS)):
        return False
    num_rows = min(len(x), MAX_ROWS, max(MIN_ROWS, MAX_VALUES // prod(shape)))
    rows = np.linspace(0, len(x) - 1, num_rows).astype(np.int64)
    some = x[rows].astype(np.float64)
    if num_rows < MIN_ROWS or not np.isfinite(some).all():
        return has_channels
    if not has_channels and x.dtype.kind != "f" and some.min() >= 0:  # tokens, counts or pixels
        return False
    y = _targets(labels[rows])
    gain = _explained(signal.encode(some), y) - _explained(some.reshape(num_rows, -1), y)
    return gain > (-MARGIN if has_channels else MARGIN)


def _targets(labels: Array) -> Array:
    """Return a centred column for each class, or for each number of a label."""
    classes = np.unique(labels)
    are_classes = labels.ndim == 1 and (labels.dtype.kind == "U" or len(classes) <= np.sqrt(len(labels)))
    y = (labels[:, np.newaxis] == classes if are_classes else labels.reshape(len(labels), -1)).astype(float)
    return np.asarray(y - y.mean(0))


def _explained(x: Array, y: Array) -> float:
    """Return the R² of the best ridge regression by leave-one-out cross-validation, and at least 0."""
    from sklearn.linear_model import RidgeCV
    from sklearn.preprocessing import StandardScaler

    ridge = RidgeCV(np.logspace(-2, 5, 8)).fit(StandardScaler().fit_transform(x), y)
    return max(0.0, 1 + float(ridge.best_score_) / (float(np.square(y).mean()) or 1))
