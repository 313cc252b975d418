"""Warnings of a test set apart that falsifies the score."""

from collections.abc import Iterator, Sequence
from functools import partial

from node.workloads.data.reader import Scan
from protocol.data.columns import ColumnCounts, are_unlike, is_tail
from protocol.data.labels import speller
from protocol.data.spelling import list_pattern, listed, match_names, name_key
from protocol.experiment.sections.learning import Data


def unlike_samples(
    train: Scan, test: Scan, data: Data, *, has_classes: bool, is_local: bool
) -> Iterator[str]:
    """Yield a warning if both sets are the same, or if only the test set has some class."""
    if train.fingerprint == test.fingerprint:
        yield "the test set equals the training set, so the score is optimistic for new samples"
    spell = speller(value for scan in (train, test) for value, _ in scan.counts.values)
    key = partial(name_key, match_case=data.match_case or data.kind != "table")
    known = {key(spell(value)) for value, _ in train.counts.values}
    new = [spell(value) for value, _ in test.counts.values if key(spell(value)) not in known]
    # A site may lack classes that it learns from others.
    if has_classes and known and new and (not is_local or len(new) == len(test.counts.values)):
        named = "" if is_local else f": {listed(new, 5)}"  # a site may have to withhold them
        yield f"the test set has classes that its training set lacks{named}; check their spellings"


def unlike_columns(train: Sequence[ColumnCounts], test: Sequence[ColumnCounts]) -> Iterator[str]:
    """Yield a warning if both tables seem to write a column differently."""
    places = match_names([one.name for one in train], [one.name for one in test])
    if names := [
        one.name for one in train if one.name in places and are_unlike([one, test[places[one.name]]])
    ]:
        yield (
            f"the values of the training and test sets do not overlap in: {listed(names)}; check units and "
            "spellings"
        )
    ours, theirs = ({list_pattern(one.name) for one in counts} - {""} for counts in (train, test))
    paired = {*places, *(test[k].name for k in places.values())}
    alone = (one.name for one in (*train, *test) if one.name not in paired and not is_tail(one))
    if names := [name for name in alone if list_pattern(name) in ours & theirs]:
        yield f"lists of the test set are padded or cut to the length of training: {listed(names, 5)}"
