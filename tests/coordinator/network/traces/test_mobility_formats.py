"""The formats of BonnMotion, ns-2 and SUMO, and devices that enter and leave."""

import gzip

import numpy as np
import pandas as pd
import pytest

from coordinator.network.network import lay_out
from coordinator.network.traces.measured import measured_of
from protocol.errors import BadInput
from protocol.radio.replay import Absences, Tracks
from tests.support.traces import POSITIONS, ROAD, fcd_xml, measure, traced

IN_RANGE = {"graph": {"range_m": 30}}
WALKS = "0.0 110 50 120.0 230 50 1.8E2 230 110\n0 140 70\n0 0 0 180 18 36\n"
WALKED_M = [
    [(110, 50), (170, 50), (230, 50), (230, 110)],
    [(140, 70)] * 4,
    [(0, 0), (6, 12), (12, 24), (18, 36)],
]
FLIGHTS = "0 0 0 0 180 0 0 0\n0 0 0 25 180 0 0 43\n0 5 0 0\n"
XML = fcd_xml(ROAD)


def read(folder, text, rounds=4, devices=3, **trace):
    return measure(folder, "positions", text, rounds=rounds, devices=devices, trace=trace, **IN_RANGE)


def places_m(measured, rounds=4):
    tracks = Tracks(measured.replay, len(measured.names))
    return np.stack([tracks.places_m(round_) for round_ in range(rounds)], axis=1)


def absent(measured, rounds=4):
    return [sorted(Absences(measured.replay).devices(round_).tolist()) for round_ in range(rounds)]


def pairs(folder, text, **sections):
    network = lay_out(traced(folder, "positions", text, rounds=4, **sections))
    return [links.pairs.tolist() for links in network.rounds.of_run]


def table(header, vehicle, person):
    rows = ((vehicle if kind == "vehicle" else person).format(t, *rest) for t, kind, *rest in sorted(ROAD))
    return "\n".join([header, *rows, "180.00" + ";" * header.count(";")])


OWN_CSV = table(
    "timestep_time;vehicle_id;vehicle_x;vehicle_y;vehicle_angle;vehicle_speed;vehicle_lane;vehicle_edge",
    "{};{};{};{};90;1;7#1_0;",
    "{};{};{};{};90;1;;7#1",
)


@pytest.mark.parametrize(
    "text", [WALKS, gzip.compress(WALKS.encode(), mtime=0), "# seed 1\n" + WALKS.replace(" ", "\t")]
)
def test_bonnmotion(tmp_path, text):
    measured = read(tmp_path, text)
    assert (measured.names, measured.warnings, absent(measured)) == (("0", "1", "2"), (), [[]] * 4)
    np.testing.assert_allclose(places_m(measured), WALKED_M)


@pytest.mark.parametrize(
    ("text", "first_m"),
    [
        ("0 110 50 180 0 0\n0 140 70 180 0 0\n0 110 9 180 0 0\n", [[110, 50], [140, 70], [110, 9]]),
        ("0.0 1.5 2\n0.0 3 4\n0.0 5 6\n", [[1.5, 2], [3, 4], [5, 6]]),
        ("#3D\n0 1 2 3\n0 4 5 6\n0 7 8 9\n", [[1, 2, 3], [4, 5, 6], [7, 8, 9]]),
        ("0 1 7 8 9 9\n0 2 5 6 9 9\n0 3 3 4 9 9\n", [[7, 8], [5, 6], [3, 4]]),
        ("0 1 7 8 9 9\n0 5 5 6 9 9\n0 9 3 4 9 9\n180 1 7 200 9 9\n", [[7, 8], [5, 6], [3, 4]]),
    ],
    ids=["equal lines", "static", "static 3D", "table of one time", "table"],
)
def test_waypoints_are_told_from_columns(tmp_path, text, first_m):
    assert places_m(read(tmp_path, text))[:, 0].tolist() == first_m


@pytest.mark.parametrize("mark", ["#3D\n", ""])
def test_heights_count_for_distances(tmp_path, mark):
    near, far = [[0, 1], [0, 2], [1, 2]], [[0, 2]]
    assert pairs(tmp_path, mark + FLIGHTS, **IN_RANGE) == [near, far, far, far]
    fixed = lay_out(traced(tmp_path, "positions", mark + FLIGHTS, rounds=4, graph={"radius_m": 25.2})).graph
    assert list(fixed.edges(data="distance_m")) == [(0, 1, 25), (0, 2, 5)]


@pytest.mark.parametrize(
    "text",
    [
        XML,
        gzip.compress(XML.encode(), mtime=0),
        XML.replace('"0.00"', '"23:59:00"')
        .replace('"60.00"', '"24:00:00.00"')
        .replace('"120.00"', '"1:00:01:00"')
        .replace('"180.00"', '"1:00:02:00.00"'),
        OWN_CSV,
        OWN_CSV.replace("timestep_", "").replace("vehicle_", "").replace(";", ","),
        table(
            "timestep_time;vehicle_id;vehicle_lane;vehicle_x;vehicle_y;person_id;person_x;person_y",
            "{};{};7#1_0;{};{};;;",
            "{};;;;;{};{};{}",
        ),
    ],
    ids=["xml", "gzip", "clock", "csv", "plain header", "xml2csv"],
)
def test_sumo(tmp_path, text):
    measured = read(tmp_path, text)
    assert (measured.names, measured.warnings) == (("1.0", "1.10", "person 1.0"), ())
    assert absent(measured) == [[1, 2], [2], [], [0]]
    assert places_m(measured)[:, 2].tolist() == [[2, 0], [3, 5], [4, 10]]


def test_a_round_has_the_devices_that_are_there_at_its_beginning(tmp_path):
    """With empty steps at both ends, a teleport, and a device with a longer period."""
    times = {"a": [2, 3, 4, 8, 9, 10], "b": [0, 5, 10], "c": [7]}
    text = fcd_xml([(t, "vehicle", name, 9 * t, 0) for name in times for t in times[name]], range(-1, 13))
    for round_s, start_s in ((0.5, 0), (3, 1.25)):
        at_s = np.arange(start_s - 1, 12, round_s)
        there = [(abs(at_s - 3) <= 1) | (abs(at_s - 9) <= 1), abs(at_s - 5) <= 5, at_s == 7]
        measured = read(tmp_path, text, len(at_s), round_s=round_s, start_s=start_s)
        assert absent(measured, len(at_s)) == [np.flatnonzero(~one).tolist() for one in np.array(there).T]
    assert "1 of 3 devices are absent at the beginning of every round ('c')" in measured.warnings[0]


@pytest.mark.parametrize(
    "sections", [IN_RANGE, {"graph": {"kind": "complete"}, "trace": {"presence": "recorded"}}]
)
def test_absent_devices_have_no_links(tmp_path, sections):
    assert pairs(tmp_path, XML, **sections) == [[], [[0, 1]], [[0, 1], [0, 2], [1, 2]], [[1, 2]]]


def test_links_that_cannot_change_refuse_absent_devices(tmp_path):
    for override, said in (("graph.kind=ring", "ring keeps its links"), ("method=fedavg", "server needs")):
        with pytest.raises(BadInput, match=f"'1.10' is absent in round 0, but .*{said}"):
            measured_of(traced(tmp_path, "positions", XML, rounds=4, overrides=[override]))
        always = traced(
            tmp_path, "positions", XML, rounds=4, overrides=[override], trace={"presence": "always"}
        )
        assert absent(measured_of(always)) == [[]] * 4


def test_devices_of_a_table_leave_only_if_they_are_vehicles(tmp_path):
    text = POSITIONS + "60,bob,12,0\n"
    stays = read(tmp_path, text)
    assert absent(stays) == [[]] * 4
    assert "after their last row, and keep their links ('bob')" in stays.warnings[0]
    assert not read(tmp_path, POSITIONS).warnings
    with_a_mast = "time;vehicle_id;vehicle_x;vehicle_y\n" + text.partition("\n")[2].replace(",", ";")
    for leaves in (text.replace("device", "vehicle"), with_a_mast):
        assert absent(read(tmp_path, leaves)) == [[], [], [1], [1]]
    assert absent(read(tmp_path, text, presence="recorded")) == [[], [], [1], [1]]


@pytest.mark.parametrize(
    ("longitude", "latitude", "east_m", "north_m"),
    [(10.5, 60, 558.00, 1114.12), (179.995, 0, 1113.19, 1105.74)],
)
def test_degrees_become_metres(tmp_path, longitude, latitude, east_m, north_m):
    """The lengths of 0.01 degrees on the ellipsoid WGS 84."""
    ends = {"a": (longitude, latitude), "b": ((longitude + 180.01) % 360 - 180, latitude)}
    rows = [(0, "vehicle", name, *place) for name, place in ends.items()]
    text = fcd_xml([*rows, (60, "vehicle", "a", longitude, latitude + 0.01)])
    (start_m, end_m), (other_m, _) = places_m(read(tmp_path, text, 2, 2), 2)
    np.testing.assert_allclose([other_m - start_m, end_m - start_m], [[east_m, 0], [0, north_m]], atol=0.1)


@pytest.mark.parametrize(
    ("text", "said"),
    [
        (WALKS + "0 1 2 60 3\n", "line 4: has 5 numbers, which is not a multiple of 3; expected BonnMotion"),
        (WALKS.replace("120.0", "200"), "line 1: time 180 follows time 200"),
        (WALKS.replace("18 36", "18 NaN"), "line 3: 'NaN' is not a number"),
        ("#3D\n" + WALKS, "line 2: has 9 numbers, which is not a multiple of 4"),
        (XML[:-30], "is not complete XML"),
        (XML.replace("fcd-export", "routes"), "line 3: <routes> is not floating-car data"),
        (XML.replace(' x="0.0"', ""), "line 5: the vehicle has no x"),
        (XML.replace('x="0.0"', 'x="nan"'), "line 5: x is 'nan'; expected a number"),
        (XML.replace("<!-- generated -->", '<!DOCTYPE a [<!ENTITY b "c">]>'), "line 2: declares an entity"),
        (fcd_xml([], [0, 1]), "has no vehicle and no person"),
        (fcd_xml([(0, "vehicle", "a", 0, 0), (9000, "vehicle", "a", 9, 0)]), "degrees, and more than 300 km"),
        (OWN_CSV.replace("\n0;1.0;0.0", "\n0;1.0;"), "line 2: the vehicle has no x"),
    ],
    ids=lambda _: "",
)
def test_bad_input(tmp_path, text, said):
    with pytest.raises(BadInput, match=said):
        read(tmp_path, text)


NS2 = """\
# nodes: 3, pause: 0.00
$node_(0) set X_ 0.0
$node_(0) set Y_ 0.0
$node_(0) set Z_ 0.000000000000
$node_(1) set X_ 10
$node_(1) set Y_ 20
$god_ set-dist 0 1 1
$ns_ at 90.0 "$node_(0) setdest 54.0 172.0 2.0"
$ns_ at 0.0 "$node_(0) setdest 300.0 400.0 1.0"
$ns_ at 30 "$node_(1) setdest 10 65 0.5"
$ns_ at 45.5 "$god_ set-dist 0 1 2"
$ns_ at 150 "$node_(1) setdest 500 500 0.0"
$node_(2) set X_ 5
$node_(2) set Y_ 5
$ns_ at 100 "$node_(2) set X_ 7"
$ns_ at 170 "$node_(2) setdest 7 105 5"
"""


def test_ns2(tmp_path):
    """Rounds take 60 s. Node 0 turns at (54, 72) after 90 s, and arrives after 140 s; node 2 jumps."""
    measured = read(tmp_path, NS2)
    assert (measured.names, measured.warnings, absent(measured)) == (("0", "1", "2"), (), [[]] * 4)
    expected_m = [
        [(0, 0), (36, 48), (54, 132), (54, 172)],
        [(10, 20), (10, 35), (10, 65), (10, 65)],
        [(5, 5), (5, 5), (7, 5), (7, 55)],
    ]
    np.testing.assert_allclose(places_m(measured), expected_m, atol=1e-4)


def test_ns2_with_heights(tmp_path):
    measured = read(tmp_path, NS2 + "$node_(1) set Z_ 12\n")
    np.testing.assert_allclose(places_m(measured)[:, :, 2], np.repeat([[0], [12], [0]], 4, axis=1))


@pytest.mark.parametrize(
    ("line", "cause"),
    [
        ('$ns_ at 5 "$node_(0) start"', "is no movement of ns-2"),
        ('$ns_ at 5 "$node_(0) setdest 1 2 fast"', "has a value that is not"),
        ('$ns_ at 5 "$node_(0) setdest 1 2 -3"', "a speed of 0 or more"),
        ('$ns_ at 5 "$node_(3) setdest 1 2 3"', "no first position"),
    ],
)
def test_ns2_with_a_bad_line(tmp_path, line, cause):
    with pytest.raises(BadInput, match=f"line 17: .*{cause}"):
        read(tmp_path, NS2 + line)


@pytest.mark.parametrize("header", ["timestep_time;vehicle_id;vehicle_x;vehicle_y", "time;id;x;y"])
def test_sumo_with_only_x_and_y_lasts_to_its_empty_step(tmp_path, header):
    measured = read(
        tmp_path, f"{header}\n0.00;a;0;0\n0.00;b;5;0\n60.00;a;9;0\n60.00;b;5;9\n180.00;;;\n", devices=2
    )
    assert absent(measured) == [[], [], [0, 1], [0, 1]]


def test_parquet_is_named(tmp_path):
    with pytest.raises(BadInput, match="is a Parquet file"):
        read(tmp_path, pd.DataFrame({"timestep_time": [0.0], "vehicle_x": [1.0]}).to_parquet())
