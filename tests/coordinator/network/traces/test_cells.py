"""What all kinds of traces share: times, names of devices and surplus columns."""

from datetime import datetime, timedelta

import pytest

from coordinator.network.network import lay_out
from protocol.errors import BadInput
from tests.support.traces import CONTACTS, LINKS, POSITIONS, measure, traced

SECONDS = (0, 47, 101, 180)


def walk(times, label="time", separator=","):
    rows = [(label, "device", "x", "y"), *((time, "a", str(10 * k), "0") for k, time in enumerate(times))]
    return "\n".join(map(separator.join, rows))


def dates(form, begin="2024-01-31 23:58:00"):
    return [(datetime.fromisoformat(begin) + timedelta(seconds=s)).strftime(form) for s in SECONDS]


def serials(num_decimals):
    return [f"{45322 + (86280 + s) / 86400:.{num_decimals}f}" for s in SECONDS]


def read(folder, text, **trace):
    return measure(folder, "positions", text, devices=1, rounds=4, trace=trace)


@pytest.mark.parametrize(
    ("text", "form", "warns"),
    [
        (walk(dates("%d.%m.%Y %H:%M:%S"), separator=" "), "", False),
        (walk(dates("%m/%d/%y %I:%M:%S %p"), separator=" "), "", False),
        (walk(dates("%d %b %Y %H:%M:%S CET")).partition("\n")[2], "", False),
        (walk(dates("%Y-%m-%dT%H%M%S")), "", False),
        (walk(dates("%d/%m/%Y %H:%M:%S", "2024-02-01 10:00")), "", False),
        (walk(dates("%d/%m/%Y %H:%M:%S", "2024-02-01 23:58")), "%d/%m/%Y", False),
        (walk(dates("%Y%m%d%H%M%S")), "%Y%m%d%H%M%S", False),
        (walk(serials(10)), "", True),
        (walk(serials(5), separator=";").replace(".", ","), "", True),
        (walk(serials(10)), "excel", False),
        (walk(str(45322 + s) for s in SECONDS), "", True),
        (walk(str(45322 + s) for s in SECONDS), "seconds", False),
        (walk((str(45322 + s) for s in SECONDS), "time_s"), "", False),
    ],
    ids=lambda _: "",
)
def test_notations_of_time(tmp_path, text, form, warns):
    found = read(tmp_path, text, date_format=form)
    assert found.replay == read(tmp_path, walk(map(str, SECONDS))).replay
    assert ["Excel" in warning for warning in found.warnings] == [True] * warns


def test_short_trace_in_seconds_of_the_day(tmp_path):
    found = read(tmp_path, walk(["45322", "45325"]), round_s=1)
    assert found.replay == read(tmp_path, walk(["0", "3"]), round_s=1).replay
    assert ["not as Excel" in warning for warning in found.warnings] == [True]


def test_serial_dates_in_contacts_and_links(tmp_path):
    text = "start,end,a,b\n{0},{1},7,10\n{2},{3},7,300\n"
    plain, serial = (
        measure(tmp_path, "contacts", text.format(*one), rounds=3) for one in (SECONDS, serials(10))
    )
    assert serial.replay == plain.replay
    days = "date,src,dst,pdr\n45322,a,b,1\n45322,b,a,1\n45323,a,b,0.5\n"
    found = measure(tmp_path, "links", days, devices=2, rounds=3, trace={"round_s": 43200})
    assert [found.deliveries[0, 1].ratio(round_) for round_ in range(3)] == [1, 1, 0.5]


@pytest.mark.parametrize(
    ("times", "said"),
    [
        (
            dates("%d/%m/%Y %H:%M", "2024-02-01 23:58"),
            "line 2: .* the day or the month; set trace.date_format",
        ),
        (["45322.25", "45322.5"], "lasts 0.25 s, .* 45322.25 are read as seconds, not as Excel"),
        (["45322", "45325"], "lasts 3 s, .* 45322 are read as seconds, not as Excel"),
        (["2024-01-31", "2024-02-30"], "line 3: time is '2024-02-30'; expected a date like"),
        (["0", "2024-01-31"], "line 3: time is .* expected seconds"),
    ],
)
def test_unclear_times(tmp_path, times, said):
    with pytest.raises(BadInput, match=said):
        read(tmp_path, walk(times))


@pytest.mark.parametrize(
    ("kind", "text", "said"),
    [
        (
            "contacts",
            CONTACTS.replace("\n", " 5 sales\n"),
            "not read: column 4, column 5. It takes time from",
        ),
        ("contacts", "0 CONN a b up wifi 7\n200 CONN a c up\n", "not read: column 7"),
        ("positions", POSITIONS.replace("\n", ",1\n").replace("y,1", "y,speed", 1), "not read: 'speed'"),
        ("positions", "device,x,y,floor\na,0,0,1\nb,9,0,1\nc,0,9,2\n", "not read: 'floor'"),
        ("links", LINKS.replace("tx_count", "direction"), "not read: 'direction'"),
        (
            "contacts",
            CONTACTS.replace("300", "-71"),
            "column 2 and column 3 look like measurements or times ('-71')",
        ),
        ("positions", POSITIONS.replace("bob", "12.5"), "look like measurements or times ('12.5')"),
        ("links", LINKS.replace(",10,", ",2020-05-04,"), "look like measurements or times ('2020-05-04')"),
        ("positions", POSITIONS.replace("bob", "Ann"), "'Ann' and 'ann' are two devices"),
        (
            "positions",
            "time;vehicle_id;vehicle_x;vehicle_y\n0;a;0;0\n0;a.;9;0\n0;b;0;9\n",
            "'a' and 'a.' are two",
        ),
        ("contacts", CONTACTS.replace("300", "07"), "'07' and '7' are two devices"),
        ("positions", "0 10 5 1\n90 20 5 2\n180 30 5 3\n", "no name in column 2 recurs"),
    ],
    ids=lambda _: "",
)
def test_doubts_are_warnings_of_the_run(tmp_path, kind, text, said):
    experiment = traced(tmp_path, kind, text, rounds=4)
    (warning,) = (one for one in lay_out(experiment).warnings(experiment) if one.startswith("trace."))
    assert said in warning


def test_usual_traces_have_no_warning(tmp_path):
    numbered = "".join(f"{k or ''},{line}\n" for k, line in enumerate(POSITIONS.splitlines()))
    for kind, text in (("links", LINKS), ("contacts", CONTACTS), ("positions", numbered)):
        assert not measure(tmp_path, kind, text, rounds=4).warnings
