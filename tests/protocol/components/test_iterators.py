"""Copies of counters and cycles continue as their originals do."""

from copy import deepcopy
from fractions import Fraction
from itertools import count, cycle, islice

import pytest

from protocol.components.iterators import allow_copies_of_iterators

allow_copies_of_iterators()


@pytest.mark.parametrize("num_taken", [0, 1, 3, 4])
@pytest.mark.parametrize(
    ("kind", "arguments"), [(count, ()), (count, (-2, 0.5)), (cycle, ("abc",)), (cycle, ([],))]
)
def test_copy_continues_like_the_original(kind, arguments, num_taken):
    original = kind(*arguments)
    list(islice(original, num_taken))
    copied = deepcopy(deepcopy(original))
    expected = list(islice(kind(*arguments), num_taken, num_taken + 7))
    assert list(islice(copied, 7)) == list(islice(original, 7)) == expected


@pytest.mark.parametrize("iterator", [count(Fraction(1, 2)), cycle(count()), cycle(k for k in "abc")])
def test_others_cannot_be_copied(iterator):
    with pytest.raises(TypeError, match="cannot pickle"):
        deepcopy(iterator)
