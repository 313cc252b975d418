"""Counts, lists and durations in messages."""

import pytest

from protocol.wording import count, duration, first_few, name_devices


def test_counts_have_their_plural():
    assert [count(number, "run") for number in (0, 1, 1200)] == ["0 runs", "1 run", "1,200 runs"]


def test_long_lists_count_what_they_omit():
    assert first_few("abc", 3) == "a, b, c"
    assert first_few(iter("abcde"), 3, "; ") == "a; b; c and 2 more"
    assert name_devices([3]) == "device 3"
    assert name_devices(range(10), "rank") == "ranks 0, 1, 2, 3, 4, 5, 6, 7 and 2 more"


@pytest.mark.parametrize(
    ("seconds", "text"),
    [
        (0, "0 s"),
        (0.0123, "12.3 ms"),
        (0.9996, "1 s"),
        (119, "119 s"),
        (150, "2.5 min"),
        (259_200, "3.0 days"),
    ],
)
def test_durations_take_the_unit_that_suits_them(seconds, text):
    assert duration(seconds) == text
