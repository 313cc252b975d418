"""Warns if test samples evidently share persons, times or readings with training samples.

The warning may leave a site, so it names columns, but no value and no count.
"""
# See docs/decisions/data.md#test-rows

from dataclasses import dataclass, replace

import numpy as np

from node.workloads.data.arrays import ArrayReader
from node.workloads.data.keys import find_identifiers, find_time
from node.workloads.data.reader import Array, Found, RawSamples, Reader
from node.workloads.data.repeated_readings import have_near_duplicates, windows_overlap
from node.workloads.data.resemblance import MIN_PAIRS, Labels, is_clearly_smaller, ranks
from node.workloads.data.split import Split
from node.workloads.tables.values import Values
from protocol.data.key_names import Identifies, identifies
from protocol.data.labels import LabelKind
from protocol.data.spelling import as_setting, match_names, shown
from protocol.experiment.sections.learning import Data
from protocol.partition import Indices

MAX_TEST_ROWS = 2000
MIN_SHARED = 0.1
"""The fraction of the test rows whose identifier must occur among the training rows."""
LABEL_RATIO = 0.7
"""Related rows matter if their labels differ less than this fraction of what any two do."""
STEP_RATIO = 0.15
"""A column drifts if its squared steps are below this fraction of those of shuffled rows."""
MAX_COLUMNS = 32
MAX_ORDERED_ROWS = 20_000


def sharing_warnings(found: Found, rows: Split, data: Data, wanted: LabelKind) -> tuple[str, ...]:
    """Return at most one warning, on the most specific cause."""
    if not data.is_users or len(rows.test) < MIN_PAIRS:
        return ()
    sets = _Sets.of(found, rows, data, wanted)
    warning = sets and (sets.shared_identifier() or sets.shared_times() or sets.shared_readings())
    return (warning,) if warning else ()


@dataclass(frozen=True, eq=False)
class _Sets:
    """The training and test samples, as rows of one data set."""

    raw: RawSamples
    labels: Labels
    train: Indices
    test: Indices
    data: Data
    is_split_here: bool
    """Whether Hearsay drew the test set, so that a setting can correct it."""

    @classmethod
    def of(cls, found: Found, rows: Split, data: Data, wanted: LabelKind) -> "_Sets | None":
        """Return None for samples that are neither a table nor an array in memory."""
        raw = found.raw or _raw_array(found.samples)
        other = raw if found.test is None else found.test_raw or _raw_array(found.test)
        if raw is None or other is None:
            return None
        labels = found.samples.labels(np.arange(len(found.samples)))
        test = rows.test[:: -(-len(rows.test) // MAX_TEST_ROWS)]
        if found.test is not None:
            test_labels = found.test.labels(test)
            if test_labels.shape[1:] != labels.shape[1:]:
                return None  # the agreement on the data refuses this
            raw = _joined(raw, other, test)
            test = len(labels) + np.arange(len(test))
            labels = np.concatenate([labels, test_labels])
        is_split_here = found.test is None and found.is_test is None
        return cls(raw, Labels.of(labels, wanted), rows.train, test, data, is_split_here)

    def shared_identifier(self) -> str:
        """Return a warning if the same persons or machines are in both sets."""
        for values, kind in find_identifiers(self.raw):
            is_secondary = bool(self.data.group) and kind <= max(
                identifies(self.data.group), Identifies.MACHINES
            )
            is_feature = values.is_declared and (kind < Identifies.PERSONS or self.data.test_by == "time")
            if is_secondary or is_feature:
                continue
            is_shared = np.isin(values.array[self.test], values.array[self.train])
            if is_shared.mean() < MIN_SHARED:
                continue
            remedy = f"set data.group = {_quoted(values)}"
            if self.data.test_by == "time":
                remedy += ' and data.test_by = "groups"'
                if not self._neighbours_tell(values.array):
                    continue
                if values in self.raw.columns:
                    known = as_setting([*self.data.categories, values.name])
                    remedy += f", or data.categories = {known} if the model is only for these"
            return self._warning(
                f"have the same {shown(values.name)} as training samples", "new ones", remedy
            )
        return ""

    def shared_times(self) -> str:
        """Return a warning if the test rows of a log lie between training rows that reveal their labels."""
        if self.data.test_by == "time":
            return ""
        columns = [*self.raw.columns, *self.raw.unused]
        named = match_names([self.data.time], [one.name for one in columns]).values()
        time = next((columns[k] for k in named), None) or find_time(self.raw, self.labels)
        if time and self._neighbours_tell(time.array):
            is_decided = self.data.time or self.data.group
            remedy = f"set data.time = {_quoted(time)}" + ' and data.test_by = "time"' * bool(is_decided)
            return self._warning("lie between training samples in time order", "later rows", remedy)
        is_by_samples = self.is_split_here and self.data.test_by == "samples"
        if (
            is_by_samples
            and self._neighbours_tell(np.arange(len(self.labels.values)))
            and self._columns_drift()
        ):
            problem = "lie between similar training samples, as in a log in time order"
            return self._warning(problem, "later rows", self._general_remedy)
        return ""

    def shared_readings(self) -> str:
        """Return a warning of overlapping windows or near duplicates."""
        if windows_overlap(self.raw, self.train, self.test):
            return self._warning("overlap with windows for training", "new recordings", self._general_remedy)
        # The later rows of a steady process repeat earlier ones, and future rows will, too.
        if self.data.test_by != "time" and have_near_duplicates(self.raw, self.labels, self.train, self.test):
            return self._warning("nearly duplicate training samples", "new samples", self._general_remedy)
        return ""

    @property
    def _general_remedy(self) -> str:
        if self.data.kind != "table":
            return 'give hearsay.Dataset the `groups` of the samples, and set data.test_by = "groups"'
        return "name the person or recording in data.group, or the time in data.time"

    def _warning(self, problem: str, subject: str, remedy: str) -> str:
        remedy = remedy if self.is_split_here else f"test on {subject}"
        return f"test samples {problem}, so the score may be optimistic for {subject}; {remedy}"

    def _neighbours_tell(self, position: Array) -> bool:
        """Return whether the next training row by some position gives the label of a test row away."""
        rng = np.random.default_rng(0)
        train = rng.permutation(self.train[~np.isnan(position[self.train])])
        train = train[np.argsort(position[train], kind="stable")]
        ordered = position[train]
        if not len(train):
            return False
        test = self.test[(position[self.test] >= ordered[0]) & (position[self.test] <= ordered[-1])]
        first = np.searchsorted(ordered, position[test])
        ends = np.searchsorted(ordered, position[test], side="right")
        neighbours = train[rng.integers(first, np.maximum(ends, first + 1))]
        anywhere = self.labels.differences(test[:, None], rng.choice(train, (len(test), 20))).mean(1)
        is_between = 2 * len(test) > len(self.test)
        return is_between and is_clearly_smaller(
            self.labels.differences(test, neighbours), anywhere, LABEL_RATIO
        )

    def _columns_drift(self) -> bool:
        """Return whether most measurements change slowly from row to row, and not just by being sorted."""
        labels = self.labels.values[:MAX_ORDERED_ROWS]
        numbers = [one for one in self.raw.columns if one.kind == "numbers"]
        drifts = []
        for values in numbers[:: len(numbers) // MAX_COLUMNS + 1]:
            rows = np.flatnonzero(~np.isnan(values.array[:MAX_ORDERED_ROWS]))
            if len(np.unique(values.array[rows])) < MIN_PAIRS:
                continue
            x = ranks(values.array[rows])
            is_sorted = abs(np.corrcoef(x, rows)[0, 1]) > 0.95
            if self.labels.are_classes:  # a table may be sorted by class
                classes = labels[rows]
                x = x - np.bincount(classes, x)[classes] / np.bincount(classes)[classes]
            if not is_sorted:
                drifts.append(np.mean(np.diff(x) ** 2) < STEP_RATIO * 2 * x.var())
        return bool(sum(drifts) >= max(2, len(drifts) / 2))


def _quoted(values: Values) -> str:
    return as_setting([values.name])[1:-1]


def _raw_array(reader: Reader) -> RawSamples | None:
    if not isinstance(reader, ArrayReader) or reader.is_lazy or reader.samples.dtype.kind not in "biuf":
        return None
    return RawSamples(array=reader.samples)


def _joined(train: RawSamples, test: RawSamples, rows: Indices) -> RawSamples:
    """Append some rows of a test set; columns that it lacks are left out."""
    if train.array is not None and test.array is not None and train.array.shape[1:] == test.array.shape[1:]:
        array = np.concatenate([train.array, test.array[rows]])
    else:
        array = None
    of_test = {one.name: one for one in (*test.columns, *test.unused)}

    def join(columns: tuple[Values, ...]) -> tuple[Values, ...]:
        return tuple(
            replace(one, array=np.concatenate([one.comparable(), of_test[one.name].comparable()[rows]]))
            for one in columns
            if one.name in of_test and one.kind == of_test[one.name].kind
        )

    return RawSamples(join(train.columns), join(train.unused), array)
