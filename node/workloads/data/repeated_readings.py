"""Finds readings that are in both the training and the test set: in overlapping windows, or in duplicates.

Large data sets are sampled, so that the search takes a fraction of a second.
"""

from math import prod

import numpy as np

from node.workloads.data.reader import Array, RawSamples
from node.workloads.data.resemblance import MIN_PAIRS, Labels, is_clearly_smaller
from node.workloads.tables.values import Values
from protocol.partition import Indices

MAX_VALUES = 2_000_000
NUM_PROBES = 300
"""The test samples that are looked for among the training samples."""
MIN_SHARE = 0.1
"""The fraction of them that must overlap."""
SNIPPET = 6
"""The fewest readings that two overlapping windows have in common."""
MIN_OVERLAP = 0.2
"""A smaller part of a window matters little, and may be equal by chance."""
MAX_CANDIDATES = 20
NUM_NEIGHBOURS = 30
NEAR = 0.1
"""A near duplicate is at most this fraction of the distance of the 30th neighbour away."""
MIN_GAIN = 0.2
"""Many tables repeat some rows. Unless most test samples have a twin, twins must remove this fraction of the
error of guessing."""
MIN_FEATURES = 4
"""With fewer, close neighbours are common by chance."""
MAX_FEATURES = 1024
MAX_ROWS = 30_000


def windows_overlap(raw: RawSamples, train: Indices, test: Indices) -> bool:
    """Return whether many test samples begin with the readings with which a training sample ends."""
    length = _windows(raw, train[:1]).shape[1]
    if not SNIPPET < length < MAX_VALUES:
        return False
    if len(train) > MAX_VALUES // length:  # windows that overlap are usually next to each other
        train = train[: MAX_VALUES // length]
        test = test[: max(MIN_PAIRS, int(np.searchsorted(test, train[-1])))]
    windows = _windows(raw, train)
    probes = _windows(raw, _spread(test, NUM_PROBES))
    keys = _snippet_keys(windows[:, 1:, 0]).ravel()
    needed = MIN_SHARE * len(probes)
    if (num_found := _count_overlaps(windows, keys, probes)) < needed:
        return False
    # Few different values, as in a questionnaire, match by chance, and then also when read backwards.
    return num_found - 2 * _count_overlaps(windows, keys, probes[:, ::-1]) >= needed


def _count_overlaps(windows: Array, keys: Array, probes: Array) -> int:
    """Return how many probes begin with the end of a window; the keys are those of the windows' snippets."""
    length = windows.shape[1]
    wanted = _snippet_keys(probes[:, :SNIPPET, 0]).ravel()
    known = np.sort(wanted)
    places = np.flatnonzero(known[np.searchsorted(known, keys).clip(max=len(known) - 1)] == keys)
    num_found = 0
    for probe, key in zip(probes, wanted, strict=True):
        if len(np.unique(probe[:SNIPPET, 0])) > SNIPPET // 2:  # flat stretches are equal by chance
            rows, starts = np.divmod(places[keys[places] == key][:MAX_CANDIDATES], length - SNIPPET)
            ends = (windows[row, start + 1 :] for row, start in zip(rows, starts, strict=True))
            long = (end for end in ends if len(end) >= MIN_OVERLAP * length)
            num_found += any(np.array_equal(end, probe[: len(end)]) for end in long)
    return num_found


def _windows(raw: RawSamples, rows: Indices) -> Array:
    """Return samples in the shape (rows, time, channels), with a few channels; time is the longest axis."""
    if raw.array is None:
        numbers = [one.array[rows] for one in raw.columns if one.kind == "numbers"]
        return np.array(numbers).reshape(len(numbers), len(rows), 1).swapaxes(0, 1)
    x = raw.array if raw.array.ndim > 1 else raw.array[:, None]
    x = np.moveaxis(x, 1 + int(np.argmax(x.shape[1:])), 1)
    while x.ndim > 3:
        x = x[..., 0]
    return np.asarray(np.atleast_3d(x)[:, :, :3][rows])


def _snippet_keys(x: Array) -> Array:
    """Return a number for each run of readings in each row; equal runs have equal numbers."""
    num_runs = x.shape[1] - SNIPPET + 1
    keys = np.zeros((len(x), num_runs))
    with np.errstate(all="ignore"):  # a run with a gap is equal to no other
        for start in range(SNIPPET):
            keys = np.pi * keys + x[:, start : start + num_runs]
    return keys


def have_near_duplicates(raw: RawSamples, labels: Labels, train: Indices, test: Indices) -> bool:
    """Return whether many test samples have a twin in the training set that gives their label away.

    Discrete rows are also equal by chance. Their labels then agree no better than those of other neighbours.
    """
    columns = [one for one in raw.columns if one.kind != "dates"]
    width = len(columns) if raw.array is None else prod(raw.array.shape[1:])
    if width < MIN_FEATURES or len(train) < 2 * NUM_NEIGHBOURS:
        return False
    train = _spread(train, min(MAX_ROWS, MAX_VALUES // min(width, MAX_FEATURES)))
    test = _spread(test, NUM_PROBES)
    rows = np.concatenate([train, test])
    step = -(-width // MAX_FEATURES)
    if raw.array is None:
        x = np.column_stack([_coordinates(one, rows) for one in columns[::step]])
    else:
        x = np.array([raw.array[row].ravel()[::step] for row in rows], np.float64)
    x = _standardised(x)
    squares = np.square(x[: len(train)]).sum(1)
    nearest = np.empty((len(test), NUM_NEIGHBOURS), np.int64)
    is_twin = np.empty(len(test), np.bool_)
    for k, point in enumerate(x[len(train) :]):
        distances = np.maximum(squares - 2 * (x[: len(train)] @ point) + point @ point, 0)
        some = np.argpartition(distances, NUM_NEIGHBOURS)[:NUM_NEIGHBOURS]
        nearest[k] = some[np.argsort(distances[some])]
        is_twin[k] = distances[nearest[k, 0]] + 1e-6 < NEAR**2 * distances[nearest[k, -1]]
    errors = labels.differences(test[is_twin, None], train[nearest[is_twin]])
    others = errors[:, NUM_NEIGHBOURS // 2 :].mean(1)
    gain = (others - errors[:, 0]).sum() / len(test)
    by_chance = labels.differences(test[:, None], _spread(train, NUM_PROBES)).mean()
    matters = is_twin.mean() > 0.5 or gain > MIN_GAIN * by_chance
    return bool(matters) and is_clearly_smaller(errors[:, 0], others, 0.25)


def _coordinates(values: Values, rows: Indices) -> Array:
    """Return a column as numbers. Categories get random ones, so that different ones are rarely close."""
    x: Array = values.array[rows].astype(np.float64)
    if values.kind != "categories":
        return x
    texts, places = np.unique(x, return_inverse=True)
    return np.random.default_rng(0).permutation(len(texts))[places]


def _standardised(x: Array) -> Array:
    """Return columns with mean 0 and deviation 1, and with 0 for missing cells."""
    is_filled = np.isfinite(x)
    sizes = np.maximum(is_filled.sum(0), 1)
    x = np.where(is_filled, x - np.where(is_filled, x, 0).sum(0) / sizes, 0)
    deviations = x.std(0)
    return np.asarray(x / np.where(deviations > 0, deviations, 1))


def _spread(rows: Indices, at_most: int) -> Indices:
    return rows if len(rows) <= at_most else rows[np.linspace(0, len(rows) - 1, at_most).astype(np.int64)]
