"""A run with random access says why it loses its packets."""

import pytest

from tests.support.rosters import started


@pytest.mark.parametrize(
    ("radio", "remedy"),
    [
        ({"access": "csma"}, "set radio.cast = unicast"),
        (
            {"access": "aloha", "contention": {"send_probability": 0.9}},
            "lower radio.contention.send_probability",
        ),
        ({"access": "csma", "cast": "unicast", "contention": {"window_min": 10_000}}, None),
        ({}, None),
    ],
)
def test_many_collisions_get_a_warning(radio, remedy):
    warnings = started(radio=radio).warnings()
    assert ["collisions" in one and remedy in one for one in warnings] == [True] * bool(remedy)
