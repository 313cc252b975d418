"""Contact traces in both formats."""

import numpy as np
import pytest

from coordinator.network.traces.contacts import read_contacts
from coordinator.network.traces.text.reading import Reading
from protocol.errors import BadInput
from protocol.radio.replay import Contacts
from tests.support.traces import CONTACTS, measure, public_trace

ONE = """\
1000 CONN 7 10 up
1005 C M1 7 10 500k
1040 CONN 10 7 down
1040 CONN 10 300 up
1080 CONN 10 300 down
1180 CONN 7 300 up wifi
1200 CONN 7 300 down wifi
"""
BY_MINUTE = [[[0, 1], [1, 2]], [[1, 2]], [], [[0, 2]]]


def pairs(folder, text, rounds=4, devices=3, **trace):
    contacts = Contacts(measure(folder, "contacts", text, rounds=rounds, devices=devices, trace=trace).replay)
    return [contacts.pairs(round_).tolist() for round_ in range(rounds)]


@pytest.mark.parametrize(
    "text",
    [
        CONTACTS,
        ONE,
        "start,end,a,b\n1000,1040,7,10\n1040,1080,10,300\n1180,1180,7,300\n",
        "# i j time duration_s\n7 10 1000 60\n10 300 1040 40\n7 300 1180 20\n",
        (
            "a,b,start,end\n7,10,2026-03-01 10:00,2026-03-01 10:01\n"
            "10,300,2026-03-01 10:00,2026-03-01 10:02\n7,300,2026-03-01 10:03,2026-03-01 10:04\n"
        ),
        "".join(reversed(ONE.splitlines(True))),
        ONE + "1020 CONN 7 10 up\n1020 CONN 7 10 down\n",
        "".join(reversed(CONTACTS.splitlines(True))) + CONTACTS,
        CONTACTS.replace("\n", "\r\n").encode("utf-8-sig"),
        CONTACTS.replace(" ", "\t").replace("\n", "\tsales\tstaff\r").encode("utf-16"),
        "Contacts of May\n\nTime (s);i;j\n" + CONTACTS.replace(" ", ";").replace("1020", "1020,0"),
        "when,who,whom\n" + CONTACTS.replace(" ", ", "),
        "# t i j\n" + CONTACTS.replace("1020 7", "1.020e+03  7.000e+00").replace("\n", " # seen\n"),
        "# j i t\n" + "".join(" ".join(line.split()[::-1]) + "\n" for line in CONTACTS.splitlines()),
        CONTACTS.replace(" 7", " n7")
        .replace(" 300", ' "n300 b"')
        .replace(" 10\n", " n10\n")
        .replace(" 10 ", " n10 "),
    ],
    ids=lambda _: "",
)
def test_forms(tmp_path, text):
    assert pairs(tmp_path, text) == BY_MINUTE


def test_a_line_stands_for_the_step_of_the_clock_before_it(tmp_path):
    assert pairs(tmp_path, CONTACTS, round_s=10, start_s=20) == [[[0, 1]]] * 2 + [[[1, 2]]] * 2
    fine = "0.1 a b\n0.3 b c\n0.4 a c\n"
    assert pairs(tmp_path, fine, round_s=0.1) == [[[0, 1]], [], [[1, 2]], [[0, 2]]]


def test_contacts_of_a_moment_and_without_end(tmp_path):
    text = "0 CONN a b down\n60 CONN a c down\n60 CONN a c up\n130 CONN b c up\n200 CONN a b up\n"
    assert pairs(tmp_path, text) == [[], [[0, 2]], [[1, 2]], [[0, 1], [1, 2]]]


def test_possible_neighbours_do_not_depend_on_the_rounds(tmp_path):
    assert measure(tmp_path, "contacts", CONTACTS, rounds=1).edges == [(0, 1), (0, 2), (1, 2)]


@pytest.mark.parametrize(
    ("text", "changes", "said"),
    [
        (CONTACTS + "1220 7\n", {}, "line 6: '1220 7' has 2 cells; expected 3"),
        (CONTACTS + "1220 7 3 00\n", {}, "line 6: .* has 4 cells; expected 3"),
        (CONTACTS + "1220 7 7\n", {}, "line 6: device '7' is at both ends"),
        (CONTACTS + "1220 7 1O\n", {}, "has 4 devices .*the rarest is '1O', in line 6"),
        ("l" + CONTACTS, {}, "line 1: 'l1020 7 10' does not begin with a time"),
        ("i j when\n" + CONTACTS, {}, "line 1: .* does not identify the columns"),
        (CONTACTS.replace(" ", ";").replace("\n1", "\n1."), {}, "line 2: the point in 1.040 may separate"),
        (CONTACTS.replace(" ", "\t").replace("\n1", "\n1,"), {}, "line 2: .* no comma between thousands"),
        (CONTACTS.replace("1200", "1700000000000"), {}, "line 5: time is .* milliseconds since 1970"),
        (CONTACTS.replace("1200", f"17{'0' * 14}"), {}, "microseconds since 1970, divide them by 1000000$"),
        (CONTACTS.replace("1200", f"17{'0' * 17}"), {}, "nanoseconds since 1970, divide them by 1000000000$"),
        ("7 10 1020\n10 300 1060\n7 300 1200\n", {}, "read as time, i, j: name them in a first line"),
        (ONE.replace("300 up\n", "300 on\n"), {}, "line 4: state is 'on'; expected up or down"),
        (ONE.replace("CONN", "LINK"), {}, "line 1: event is 'LINK'; expected CONN"),
        ("t i j duration_ms\n" + CONTACTS.replace("\n", " 300\n"), {}, "'duration_ms' would not be read"),
        ("t i j duration_m\n" + CONTACTS.replace("\n", " 3\n"), {}, "'duration_m' has an unsupported unit"),
        ("# start i j end\n" + CONTACTS.replace("\n", " 1100\n"), {}, "line 6: .* ends before it begins"),
        ("", {}, "has no line like '28820 492 938'"),
        (CONTACTS, {"rounds": 5}, "lasts 200 s, too short .* set rounds = 4"),
        (CONTACTS, {"rounds": 1, "start_s": 100}, "no two devices meet"),
    ],
    ids=lambda value: value[:30] if isinstance(value, str) and "\n" not in value else "",
)
def test_bad_input(tmp_path, text, changes, said):
    with pytest.raises(BadInput, match=said):
        pairs(tmp_path, text, **changes)


@pytest.mark.optional
def test_office_in_both_formats(tmp_path):
    lines, events = (public_trace(name).read_text() for name in ("workplace.tij", "workplace.one"))
    contacts = list(read_contacts(events, Reading("")).contacts)
    assert (len(contacts), sum(end - begin for *_, begin, end in contacts)) == (4592, 196_540 * 10**6)
    table = np.loadtxt(lines.splitlines(), dtype=int)
    hours, ends = (table[:, 0] - table[0, 0]) // 3600, np.unique(table[:, 1:], return_inverse=True)[1]
    expected = [
        np.unique(np.sort(ends.reshape(-1, 2)[hours == hour]), axis=0).tolist() for hour in range(275)
    ]
    for text in (lines, events):
        assert pairs(tmp_path, text, 275, 92, round_s=3600) == expected
