"""A run with random access says why it loses its packets."""

import pytest

from tests.support.rosters import started


@pytest.mark.parametrize(
    ("radio", "remedy"),
    [
        ({"access": "csma", "sensing": "graph"}, "set radio.cast = unicast"),
        (
            {"access": "aloha", "contention": {"send_probability": 0.9}},
            "lower radio.contention.send_probability",
        ),
        ({"access": "csma", "cast": "unicast", "contention": {"window_min": 10_000}}, None),
        ({}, None),
    ],
)
def test_many_collisions_get_a_warning(radio, remedy):
    warnings = [one for one in started(radio=radio).warnings() if not one.startswith("radio.sensing")]
    assert ["collisions" in one and remedy in one for one in warnings] == [True] * bool(remedy)


@pytest.mark.parametrize(
    ("radio", "words"),
    [({}, None), ({"sensing": "graph"}, None), ({"contention": {"detection_snr_db": 90}}, "below the 90 dB")],
)
def test_links_that_are_too_weak_to_detect_get_a_warning(radio, words):
    warnings = started(radio={"access": "csma"} | radio).warnings()
    assert [words in one for one in warnings if one.startswith("radio.sensing")] == [True] * bool(words)
