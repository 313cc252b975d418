"""The split of a data set into rows for training, validation and testing."""
# See docs/decisions/data.md#test-rows

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Literal, TypeAlias

import numpy as np

from node.workloads.data.reader import Array, Found
from protocol.data.spelling import shown, value_key
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment
from protocol.experiment.sections.learning import Data
from protocol.partition import Indices, can_partition
from protocol.random_streams import Purpose, stream
from protocol.redraws import are_rare, usable_seed

Unit: TypeAlias = Literal["samples", "groups", "time"]
MIN_CLASS_ROWS = 10
"""A smaller class may lie wholly before or after the time at which a log is cut."""


class HasTestSet(BadInput):
    """The settings say how to draw a test set, but the data mark their own."""


@dataclass(frozen=True, eq=False)
class Split:
    """Rows in ascending order; those for testing belong to the test set apart, if there is one."""

    train: Indices
    test: Indices
    not_held_out: Indices
    """Rows for training before `data.max_samples` limits them; tables are scaled by these."""
    groups: Indices | None
    """Group of each row for training, counted from 0."""
    warnings: tuple[str, ...]
    validate_by: Unit = "samples"


def split(
    found: Found,
    data: Data,
    *,
    seed: int,
    max_samples: int,
    site: str = "",
    num_devices: int = 1,
    has_classes: bool = False,
) -> Split:
    """Hold a test set out unless there is one, and limit both sets; raises BadInput.

    With `data.holdout`, some training rows then replace the test set, which must be among the samples.
    site: names the device and its file, if the data are its own.
    """
    has_test = found.test is not None or found.is_test is not None
    if found.test is not None and found.is_test is not None:
        raise BadInput(f"data.test_file: {data.file} already has a test set; keep only one of the two")
    if data.test_by != "samples" and has_test:
        raise HasTestSet(f"data.test_by = {data.test_by}: the data have a test set already; leave it out")
    if data.test_by == "groups" and found.groups is None:
        raise BadInput("data.test_by = groups: the data have no groups; name them")
    test_by, validate_by, warnings = _units(found, data, site, num_devices)
    clients = _clients(found, data, num_devices) if test_by == "samples" else None
    if found.test is not None:
        train, test = np.arange(len(found.samples)), np.arange(len(found.test))
    else:
        is_test = found.is_test
        if is_test is None:
            rows = np.arange(len(found.samples))
            is_test = _held_out(found, rows, data, seed, test_by, has_classes=has_classes)
            if clients is not None:
                is_test = _sparing_clients(is_test, clients)
        train, test = np.flatnonzero(~is_test), np.flatnonzero(is_test)
    if site and not has_test and not len(train):  # the other sites can still learn with it
        if len(test) == 1:
            warnings = (f"{site} has one sample, on which it is both trained and tested",)
        train, test = test[:1], test if len(test) == 1 else test[1:]
    if data.holdout and len(train):
        by = "samples" if clients is not None and found.times is None else validate_by
        rest, again = _second_split(found, train, data, by)
        test_by, _, warnings = _units(rest, again, site, num_devices)
        marks = _held_out(found, train, again, seed, test_by, has_classes=has_classes)
        if clients is not None:
            marks = _sparing_clients(marks, clients[train])
        train, test = train[~marks], train[marks]
    if not len(train):
        where = site or data.file or "data"
        raise BadInput(f"{where}: all {len(test)} samples are held out for testing; give more samples")
    chosen = _drawn(len(train), max_samples, seed, a=1)
    test = test[_drawn(len(test), data.max_test_samples, seed, a=2)]
    if found.groups is None:
        return Split(train[chosen], test, train, None, warnings, validate_by)
    numbers = _numbered(found.groups[train]) if has_test else _numbered(found.groups)[train]
    of_test = found.groups if found.test is None else found.test_groups
    # A split by time asks for later rows of known groups, and clients are scored on rows of their own.
    if of_test is not None and not warnings and test_by != "time" and clients is None and data.kind != "leaf":
        warnings = _leak(found.groups[train[chosen]], of_test[test], data, has_test=has_test)
    return Split(train[chosen], test, train, numbers[chosen], warnings, validate_by)


def _clients(found: Found, data: Data, num_devices: int) -> Indices | None:
    """Return the numbered group of each row if each group is a client; None otherwise."""
    if found.groups is None or data.partition != "groups":
        return None
    groups = _numbered(found.groups)
    return groups if data.clients == "all" or groups.max() < (data.clients or num_devices) else None


def _sparing_clients(is_test: Array, clients: Indices) -> Array:
    """Return the marks without those of clients that would have no training row."""
    return is_test & np.isin(clients, clients[~is_test])


def _second_split(found: Found, train: Indices, data: Data, by: Unit) -> tuple[Found, Data]:
    """Return the groups and times of the training rows, and the settings that hold out `data.holdout`."""
    groups = None if found.groups is None else found.groups[train]
    times = None if found.times is None else found.times[train]
    # Too few groups give way to rows, unless the user has asked for whole groups however few they are.
    min_groups = 1 if data.test_by == "groups" and data.min_groups == 1 else 2
    settings = {"test_by": by, "test_fraction": data.holdout, "min_groups": min_groups}
    return replace(found, groups=groups, times=times), data.model_copy(update=settings)


def usable_split_seed(
    found: Found, first: Split, draw: Callable[[int], Split], data: Data, *, seed: int, num_learners: int
) -> int:
    """Return `seed`, or another one if the split that it has drawn leaves a device too few training samples.

    draw: returns the split of a seed. num_learners: the devices that share the training samples; with
    0, the seed stays.
    """

    def suffices(groups: Indices | None, partition_seed: int) -> bool:
        # Without groups, every seed gives the same number of rows.
        return groups is None or can_partition(groups, num_learners, data, partition_seed)

    if not num_learners or found.groups is None or suffices(first.groups, seed):
        return seed
    if not are_rare(partial(suffices, first.groups)):  # another partition will do, with the same test set
        return seed
    if are_rare(partial(suffices, _numbered(found.groups))):  # even all rows are too few, so spare the trials
        return seed
    return usable_seed(seed, lambda one: suffices(draw(one).groups, one))


def _units(found: Found, data: Data, site: str, num_devices: int) -> tuple[Unit, Unit, tuple[str, ...]]:
    """Return how test and validation rows are held out, and a warning if that is not as asked."""
    where = site or data.file or "data"
    has_times = found.times is not None and len(np.unique(found.times[~np.isnan(found.times)])) > 1
    by_rows: Unit = "time" if has_times else "samples"
    if data.test_by == "time":
        warning = f"{where} has only one value of {shown(data.time)}, so its rows are split at random"
        return by_rows, by_rows, () if has_times else (warning,)
    if found.groups is None:
        return "samples", by_rows, ()
    if _has_enough_groups(found.groups, data, site, num_devices):
        return data.test_by, "groups", ()
    if data.test_by == "samples":
        return "samples", by_rows, ()
    warning = (
        f"{where} has too few groups to hold out whole ones, so it is split by rows, "
        f"{'in time order' if has_times else 'at random'}; the score may be optimistic for new groups"
    )
    return by_rows, by_rows, (warning,)


def _has_enough_groups(groups: Array, data: Data, site: str, num_devices: int) -> bool:
    """Return whether whole groups can be held out. Raises BadInput if common data must be, and cannot."""
    if data.test_by != "groups" and data.min_groups == 1:
        return True
    num_groups = int(_whole_groups(groups, data).max()) + 1
    num_left = num_groups - (data.test_by == "groups") * _num_held_out(num_groups, data.test_fraction)
    if data.min_groups > 1:
        return num_groups >= data.min_groups and num_left >= (
            num_devices if data.partition == "groups" else 1
        )
    if not num_left and not site:
        raise BadInput(f"data.test_by = groups: leaves none of {num_groups} groups for training; give more")
    return num_left > 0


def _num_held_out(number: int, fraction: float) -> int:
    return max(1, round(number * fraction))


def _held_out(found: Found, rows: Indices, data: Data, seed: int, by: Unit, *, has_classes: bool) -> Array:
    """Mark `data.test_fraction` of some rows: the latest, or random groups or samples."""
    if by == "time":
        return _latest(found, rows, data.test_fraction, has_classes=has_classes)
    units = _whole_groups(found.groups[rows], data) if by == "groups" and found.groups is not None else None
    num_units = len(rows) if units is None else int(units.max()) + 1
    num_test = _num_held_out(num_units, data.test_fraction)
    marks = np.zeros(num_units, np.bool_)
    marks[stream(seed, Purpose.TEST_SPLIT).permutation(num_units)[:num_test]] = True
    return marks if units is None else marks[units]


def _latest(found: Found, rows: Indices, fraction: float, *, has_classes: bool) -> Array:
    """Mark the latest of some rows.

    If that would leave a class to one side, as when classes were recorded one after the other, mark the
    latest rows of each class.
    """
    assert found.times is not None
    times = np.nan_to_num(found.times[rows], nan=-np.inf)  # a row without a time trains
    marks = _after_cut(times, fraction)
    if not has_classes or (labels := found.samples.labels(rows)).ndim > 1:
        return marks
    classes = np.unique(labels, return_inverse=True)[1]
    sizes = np.bincount(classes)
    held_out = np.bincount(classes, marks)[sizes >= MIN_CLASS_ROWS]
    sizes = sizes[sizes >= MIN_CLASS_ROWS]
    is_unlearned = (sizes - held_out < (1 - fraction) * sizes / 4).any()
    is_untested = ((held_out == 0) & (fraction * sizes >= MIN_CLASS_ROWS)).any()
    if not (is_unlearned or is_untested):
        return marks
    by_class = np.zeros(len(rows), np.bool_)
    for one in range(classes.max() + 1):
        by_class[classes == one] = _after_cut(times[classes == one], fraction)
    return by_class if by_class.any() else marks


def _after_cut(times: Array, fraction: float) -> Array:
    """Mark about a fraction of the times, the largest. Equal ones stay together, and some stay unmarked."""
    distinct, sizes = np.unique(times, return_counts=True)
    if len(distinct) < 2:
        return np.zeros(len(times), np.bool_)
    num_later = len(times) - sizes.cumsum()[:-1]
    return np.asarray(times > distinct[np.abs(num_later - fraction * len(times)).argmin()])


def validation_marks(
    found: Found, rows: Indices, experiment: Experiment, by: Unit = "groups", *, has_classes: bool = False
) -> Array:
    """Mark `validation.fraction` of some rows: the latest, whole groups if there are several, or any."""
    if by == "time":
        marks = _latest(found, rows, experiment.validation.fraction, has_classes=has_classes)
        if marks.any():
            return marks
    units = np.arange(len(rows))
    if by == "groups" and found.groups is not None:
        groups = _whole_groups(found.groups[rows], experiment.data)
        units = groups if groups.any() else units
    num_units = int(units.max(initial=0)) + 1
    num_marked = min(_num_held_out(num_units, experiment.validation.fraction), num_units - 1)
    # A row keeps its draw when the file grows, so a continued model is hardly validated on its training rows.
    draws = stream(experiment.seed, Purpose.VALIDATION).random(int(rows.max(initial=0)) + 1)
    first_rows = rows[np.unique(units, return_index=True)[1]]
    return np.isin(units, draws[first_rows].argsort()[:num_marked])


def usable_validation_marks(
    found: Found, rows: Indices, parts: Sequence[Indices], experiment: Experiment, tell: Callable[[str], None]
) -> Array:
    """Mark whole groups for validation, and draw them again if they hold all rows of a device.

    parts: the indices among `rows` of each device. tell: gets a warning of a repeated draw.
    """

    def draw(seed: int) -> Array:
        return validation_marks(found, rows, experiment.model_copy(update={"seed": seed}))

    def leaves_rows(marks: Array) -> bool:
        return not any(marks[part].all() for part in parts if len(part))

    seed = experiment.seed
    first = draw(seed)
    if leaves_rows(first) or (other := usable_seed(seed, lambda one: leaves_rows(draw(one)))) == seed:
        return first
    tell(f"validation.fraction: the draw of seed {seed} holds out all rows of a device, so it is drawn again")
    return draw(other)


def _whole_groups(groups: Array, data: Data) -> Indices:
    """Return the number of each sample's group; all spellings of a name have the same."""
    names, places = np.unique(groups, return_inverse=True)
    numbers: dict[str | int, int] = {}
    return np.array([numbers.setdefault(key, len(numbers)) for key in _keys(names, data)], np.int64)[places]


def _keys(names: Array, data: Data) -> list[str | int]:
    return [value_key(name, match_case=data.match_case) for name in names.tolist()]


def _leak(train: Array, test: Array, data: Data, *, has_test: bool) -> tuple[str, ...]:
    """Return a warning if groups have samples in both sets."""
    of_train, of_test = (set(_keys(np.unique(groups), data)) for groups in (train, test))
    if not (shared := of_train & of_test):
        return ()
    remedy = "test on other groups" if has_test else 'data.test_by = "groups" holds whole groups out'
    return (
        f"{len(shared):,} of the {len(of_test):,} groups of the test set are in the training set, too, so "
        f"the score may be optimistic for new groups; {remedy}",
    )


def _numbered(groups: Array) -> Indices:
    return np.unique(groups, return_inverse=True)[1].astype(np.int64)


def _drawn(num_samples: int, at_most: int, seed: int, *, a: int) -> Indices | slice:
    """Choose a random subset of samples; at_most = 0: all."""
    if not 0 < at_most < num_samples:
        return slice(None)
    return np.sort(stream(seed, Purpose.TEST_SPLIT, a=a).permutation(num_samples)[:at_most])
