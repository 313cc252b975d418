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
    warnings = [one for one in started(radio=radio).warnings() if not one.startswith("radio.sensing")]
    assert ["collisions" in one and remedy in one for one in warnings] == [True] * bool(remedy)


@pytest.mark.parametrize(
    ("radio", "sections", "words"),
    [
        ({}, {}, "would hear each other"),
        ({"access": "aloha"}, {"mobility": {"kind": "random_waypoint"}}, "would hear each other"),
        ({}, {"devices": 130}, "among the first 128 devices, 8,001 pairs"),
        ({}, {"kind": "complete"}, None),
        ({}, {"kind": "random_pairs"}, None),
        ({}, {"aggregation": {"kind": "server"}}, None),
        ({"snr": "given"}, {}, None),
        ({"sensing": "power"}, {}, None),
        ({"sensing": "power", "contention": {"detection_snr_db": 90}}, {}, "below the 90 dB"),
    ],
)
def test_a_graph_that_differs_from_the_range_gets_a_warning(radio, sections, words):
    warnings = started(radio={"access": "csma"} | radio, **sections).warnings()
    assert [words in one for one in warnings if one.startswith("radio.sensing")] == [True] * bool(words)


@pytest.mark.parametrize(("across_db", "is_heard"), [("30", True), ("-10", False), ("nan", False)])
def test_real_hidden_terminals_get_no_warning(tmp_path, across_db, is_heard):
    file = tmp_path / "snr.txt"
    file.write_text(f"{across_db},30,{across_db},30\n30,{across_db},30,{across_db}\n" * 2)
    warnings = started(radio={"access": "csma", "snr": "matrix", "snr_file": str(file)}).warnings()
    assert any("2 pairs, such as devices 0 and 2, would hear" in one for one in warnings) == is_heard
