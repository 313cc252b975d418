"""Sites that write their classes differently, and remarks that stay at a site, without a dictionary."""

import pytest

from protocol.data.columns import ColumnCounts
from protocol.data.identifiers import without_identifiers
from protocol.data.label_codes import unlike_codes
from protocol.data.labels import LabelCounts
from protocol.experiment.sections.learning import Data


@pytest.mark.parametrize(
    ("sites", "is_warned"),
    [
        ([(0, 1), (0, 1), (1, 2)], True),
        ([(0, 1, 2), (1, 2, 3), (0,)], True),
        ([(0, 1), (-1, 1)], True),
        ([("no", "yes"), ("ja", "nein")], True),
        ([("no", "yes"), ("No", "Yes")], False),
        ([(0, 1), (1, 2), (0, 1, 2)], False),
        ([(0, 1), (1, 2), (2, 3)], False),
        ([(0, 1), (2, 3)], False),
        ([(0,), (1,)], False),
    ],
)
def test_other_codes_are_told_from_other_classes(sites, is_warned):
    counts = [LabelCounts(num_samples=9, shape=(), values=tuple((one, 3) for one in site)) for site in sites]
    assert len(unlike_codes(dict(enumerate(counts)))) == is_warned


@pytest.mark.parametrize(
    ("text", "size", "num_rows", "is_sent"),
    [
        ("please call the daughter first", 3, 600, False),
        ("請在探訪前先打電話給女兒", 3, 600, False),
        ("neither agree nor disagree", 12, 600, True),
        ("neither agree nor disagree", 3, 40, True),
        ("New York City", 3, 600, True),
        ("黑龙江省", 3, 600, True),
    ],
)
def test_rare_sentences_stay_even_if_repeated(text, size, num_rows, is_sent):
    categories = (("none", num_rows - size), (text, size))
    column = ColumnCounts(name="x", kind="categories", num_filled=num_rows, categories=categories)
    [sent], _ = without_identifiers([column], Data())
    assert (text in dict(sent.categories)) == is_sent
