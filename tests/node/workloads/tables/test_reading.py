"""What layouts and cells mean, and what is refused."""

import bz2
from datetime import time, timedelta

import numpy as np
import openpyxl
import pandas as pd
import pytest

from node.workloads.tables.csv_file import read_csv
from node.workloads.tables.table import read_table
from protocol.errors import BadInput
from protocol.experiment.sections.learning import Data
from protocol.host.progress import on_progress
from tests.support.tables import column_of, read

BODY = "1.5,7,0\n2.5,9,1\n4.5,3,0\n0.5,4,1\n"
X = [[1.5, 7], [2.5, 9], [4.5, 3], [0.5, 4]]
NUMBERS = [k * k / 4 for k in range(20)]


@pytest.mark.parametrize(
    ("text", "settings", "said"),
    [
        (BODY, {}, "the labels are taken from column 3"),
        (BODY, {"columns": ["a", "b", "c"], "label": "C"}, "has no header: line 1 is data"),
        (BODY.replace(",", "   "), {"label": "column 3", "header": 0}, "column 1, column 2"),
        ("0,1,2\n" + BODY, {"label": "2"}, "numbers: 0, 1"),
        ("400,410,label\n" + BODY, {}, "numbers: 400, 410"),
        ("9,8,7\n" + BODY, {"header": 1, "label": "7"}, "numbers: 9, 8"),
        ("# a,b,label\n" + BODY, {}, "numbers: a, b"),
        ("# a b label\n" + BODY.replace(",", " "), {}, "numbers: a, b"),
        ('"a" "b" "y"\n"1" 1.5 7 0\n"2" 2.5 9 1\n"3" 4.5 3 0\n"4" 0.5 4 1', {}, "left out as row names"),
        ("Trial, spring, north\na,b,label\n" + BODY, {}, "the header is line 2"),
        ("sep=;\na;b;label\n" + BODY.replace(",", ";"), {}, "the header is line 2"),
        ('"a\nin cm",b,label\n' + BODY, {}, "numbers: a in cm, b"),
        ("a,b,label\ncm,kg,\n" + BODY, {}, "1 of 5 rows have no label and are left out, first line 2"),
        ("a,b,label\n" + BODY + "Total,23,2\n", {}, "line 6 is left out as a row of totals"),
        ("a,b,label,remark\n" + BODY, {"ignore": ["Remark"]}, "left out by data.ignore: remark"),
        ("y,a,b\n0,1.5,7\n1,2.5,9\n0,4.5,3\n1,.5,4\n,,\nSource: us,,\nDraft,,\n", {}, "comments: line 7, 8"),
        ("a,a,label\n" + BODY, {}, "names occur twice"),
        ("Y,b,y\n" + BODY, {}, "numbers: Y, b"),
        ("a,b,y\n" + BODY.replace("\n", ";\r\n"), {}, "the semicolon at the end"),
        ('a,b,"y";;\n' + BODY.replace("\n", ";; \n"), {}, "the semicolon at the end"),
        ("a,b,y\n" + BODY.replace("\n", ",;\n", 1).replace("1\n", "1;\n").replace("0\n", "0;\n"), {}, "a, b"),
        (BODY.replace("\n", ";\n"), {"header": 0, "columns": ["a", "b", "y"]}, "numbers: a, b"),
        (BODY.replace("\n", ";\n").replace(",", " "), {}, "the semicolon at the end"),
        (BODY.replace("\n", ";\n").replace(",", ";").replace(".", ","), {"columns": ["a", "b", "y"]}, "a, b"),
        (f"a,b,y\n{BODY}".replace(",", ":"), {"separator": ":"}, "numbers: a, b"),
        (f"a,b,y\n{BODY}".replace(",", "\t"), {"separator": "tab"}, "numbers: a, b"),
        ("x,y,Label\n" + BODY, {}, "numbers: x, y"),
    ],
)
def test_layouts(file, text, settings, said):
    found = read(file, text, **settings)
    assert (found.x.tolist(), found.y) == (X, [0, 1, 0, 1])
    assert said in found.notes + found.warnings


@pytest.mark.parametrize(
    ("cells", "settings", "wanted"),
    [
        (["1", "", "None", "-", "3"], {}, [1, 2, 2, 2, 3]),
        (["1", "-999.0", "lost", "inf", "3"], {"missing": [-999, "lost", "inf"]}, [1, 2, 2, 2, 3]),
        (["$1,200.50", "($3.00)", "\N{MINUS SIGN}2", "1.5-"], {}, [1200.5, -3, -2, -1.5]),
        (["50%", "12.5 %"], {}, [0.5, 0.125]),
        (["50%", "0", "0.25", "200%", "3"], {}, [0.5, 0, 0.25, 2, 3]),
        (["5 kg", "1.5kg"], {}, [5, 1.5]),
        (["06:30", "1:15 PM"], {}, [6.5, 13.25]),
        (["1 day, 0:30:00", "-1 days +23:30:00", "-0:15:00", "1200:30:00"], {}, [24.5, -0.5, -0.25, 1200.5]),
        (["1,250", "2,5", "1.000"], {}, [1.25, 2.5, 1000]),
        (["1,250", "7"], {"decimal": "."}, [1250, 7]),
        (["1,250", "7"], {"decimal": ","}, [1.25, 7]),
        (["1.5;", ";", "2.5"], {}, [1.5, 2, 2.5]),
        (["TRUE", "false"], {}, [1, 0]),
    ],
)
def test_numbers(file, cells, settings, wanted):
    assert read(file, column_of(*cells), **settings).x.ravel().tolist() == wanted


def test_semicolons_suggest_a_decimal_comma(file):
    assert read(file, column_of("1,250", "7", separator=";")).x.ravel().tolist() == [1.25, 7]
    assert "data.decimal" in read(file, column_of("1.250", "7", separator=";")).warnings


@pytest.mark.parametrize(
    ("cell", "form", "days"),
    [
        ("01/02/1970", "%d/%m/%Y", 31),
        ("01/02/1970", "%m/%d/%Y", 1),
        ("01/02/1970 6:00 PM", "%m/%d/%Y", 1.75),
        ("01.02.1970", "", 31),
        ("19700201", "%Y%m%d", 31),
        ("1970-01-02T14:00:00+02:00", "", 1.5),
        ("2-Jan-2000", "", 10958),
        ("1970-02", "", 31),
    ],
)
def test_dates(file, cell, form, days):
    found = read(file, column_of(cell, ""), date_format=form)
    assert found.columns[0].mean == days
    angles = [2 * np.pi * days / period for period in (365.2425, 7, 1)[: 3 if days % 1 else 2]]
    np.testing.assert_allclose(found.x[0], [0, *(f(a) for a in angles for f in (np.sin, np.cos))], atol=1e-6)
    assert not found.x[1].any()


@pytest.mark.parametrize(
    ("cells", "settings", "wanted"),
    [
        (["red", "red", " Red", "None", "NA", "?"], {}, ("None", "red")),
        (["a", "A"], {"match_case": True}, ("A", "a")),
        (["EU", "NA", ""], {}, ("EU", "NA")),
        (["1", "2", "3+"], {}, ("1", "2", "3+")),
        ([*range(10, 25), *"ABC"], {}, (*map(str, range(10, 25)), *"ABC")),
        (["1", "1.0", "NA", ""], {"categories": ["a"]}, ("1", "NA")),
    ],
)
def test_categories(file, cells, settings, wanted):
    assert read(file, column_of(*cells * 3), **settings).columns[0].categories == wanted


@pytest.mark.parametrize(
    ("cells", "settings", "wanted", "said"),
    [
        (["0", "NA", "1", "None"], {}, [0, 1], "2 of 4 rows have no label and are left out, first line 3"),
        (["YES", "NA", "NO", "?", ""], {}, ["YES", "NO"], 'is a class, set data.categories = ["a"]'),
        (["YES", "NA", ""], {"categories": ["a"]}, ["YES", "NA"], "1 of 3 rows"),
        (["EU", "NA"], {}, ["EU", "NA"], "NA is a class"),
        (["Mild", "None"], {}, ["Mild", "None"], "None is a class"),
        (["Mild", "None"], {"missing": ["None"]}, ["Mild"], "1 of 2 rows"),
        (["True", "FALSE", ""], {}, [True, False], "1 of 3 rows"),
        (["Yes", "no", "yes"], {"numeric": True}, [True, False, True], ""),
        (["5 mg", "10%"], {}, ["5 mg", "10%"], ""),
        (["$5", "-", "$1,000.5"], {"numeric": True}, [5.0, 1000.5], "1 of 3 rows"),
    ],
)
def test_labels(file, cells, settings, wanted, said):
    found = read(file, column_of(*cells), label="a", **settings)
    assert repr(found.y) == repr(wanted)
    assert said in found.warnings


def test_labels_groups_and_marks_stay_with_their_rows(file):
    long = "12345678901234567890"
    text = f"a,u,v,who,part\n1,0,1,{long}1,train\n2,1,,7,train\n3,1,1,{long}2,Test\n"
    found = read(file, text, label=["v", "u"], group="who", test="part")
    assert (found.x.tolist(), found.y, found.table.label_names) == ([[1], [3]], [[1, 0], [1, 1]], ("v", "u"))
    assert found.table.groups.tolist() == [f"{long}1", f"{long}2"]
    assert found.table.is_test.tolist() == [False, True]


@pytest.mark.parametrize(
    ("name", "cells", "warns"),
    [
        ("no", range(1, 31), True),
        ("no", [7 * k % 30 for k in range(30)], True),
        ("PassengerId", [k * k for k in range(30)], True),
        ("paid", [k * k for k in range(30)], False),
        ("ward_id", [k % 3 for k in range(30)], False),
    ],
)
def test_counters(file, name, cells, warns):
    assert (f'data.ignore = ["{name}"]' in read(file, column_of(*cells, name=name)).warnings) == warns


REFUSED = [
    (
        column_of(*NUMBERS, "1O"),
        {},
        "line 22, column a: 1O is not a number; correct it, or list the value in",
    ),
    (column_of("1\n", *NUMBERS, "x"), {}, "line 24, column a: x is"),
    ("a,b,y\n" + BODY + "x,1,0\n\n1,1e39,0\n", {}, "line 6, column a: x is not a number; line 8, column b"),
    (column_of("7", "1,250"), {}, "line 3, column a: 1,250 may have a decimal comma or thousands; set data."),
    (column_of("1:02:10", "59:30"), {}, "line 3, column a: 59:30 may begin with hours or minutes"),
    (column_of("$1", "€2"), {}, "line 3, column a: €2 is not in $"),
    (column_of("1/1/2024", "1/1/2024", "1/2/2024"), {}, "line 4, column a: 1/2/2024 may begin with the day"),
    (column_of("13/1/2024", "1/13/2024"), {}, "line 3, column a: 1/13/2024 is not a date"),
    (column_of("1", "two"), {"label": "a", "numeric": True}, "line 3, column a: two is not a number"),
    ("a,b,y\n1,2\n" + BODY, {}, "line 2 has 2 cells, and the table 3 columns"),
    ("a,b,y\n" + BODY + "1,5,2,0\n", {}, "line 6 has 4 cells"),
    ("a,y\n" + BODY, {}, "line 2 has 3 cells, and the table 2 columns"),
    ('a,b,y\n1,2,"0\n' + BODY, {}, "line 2 opens a quote"),
    ("0,1.5,0\n1,2.5,1\n" * 3, {}, 'line 1 is data, not a header: set data.label to one of "column 1"'),
    ("a,b,c\n" + BODY, {}, "set data.label to one of: a, b, c"),
    ("a,b,label\n" + BODY, {"label": "lable"}, "has no such column; did you mean 'label'?"),
    ("a,b,y\n" + BODY, {"ignore": ["c", "d"]}, "data.ignore = c, d:"),
    ("a,b,y\n" + BODY, {"test": "b"}, "line 2, column b: 7 is not a valid test-set marker"),
    ("a,b,y\n1,,0\n" + BODY, {"group": "b"}, "line 2, column b: the cell is empty"),
    (BODY, {"columns": ["a", "y"]}, "data.columns: 2 names"),
    (column_of("12%", "30"), {}, "line 3, column a: 30 has no %"),
    (f"a,b,y\n{BODY}", {"separator": ";"}, "it has one column, so set data.separator"),
    ({"x": np.array([[1], []], object), "y": [0, 1]}, {}, "and x is one"),
    ({"x": [[1]], "y": [0], "x_test": [[1]], "y_test": np.array([0], object)}, {}, "and y_test is one"),
    ("label\n1\n", {}, "has no columns besides label"),
    ("a,label\n1,\n", {}, "no row has a label"),
    ("a,label\n", {}, "has no rows below the header"),
    ("", {}, "has no rows"),
    (None, {}, "cannot be read"),
    ('[{"a": 1}]', {}, "is JSON"),
    ({"x": np.zeros((1, 2_000_001), np.uint8), "y": [0]}, {}, "has 2,000,001 columns"),
    (column_of(*NUMBERS * 20, "x" * 1_000_001), {}, "line 402 has a cell of over 1,000,000 characters"),
    (column_of(*range(10_001)), {"categories": ["a"]}, "is one more than 10,000 categories"),
    ({"v": [[1]], "y": [1]}, {}, "has no array x, but v, y"),
    ({"x": [[1]], "z": [1]}, {}, "set data.label to one of: z"),
    ({"x": [[1]], "y": np.array(["a"], object)}, {}, "has arrays of Python objects"),
    ({"x": [[1.0]] * 3, "y": [0, 1]}, {}, "3 samples and 2 of y"),
    ({"x": [[1]], "y": [0], "x_test": [[1, 2]], "y_test": [0]}, {}, "save both alike"),
]


@pytest.mark.parametrize(("content", "settings", "error"), REFUSED, ids=[case[2] for case in REFUSED])
def test_refused(file, content, settings, error):
    with pytest.raises(BadInput) as refused:
        read(file, content, **settings)
    (line,) = str(refused.value).splitlines()
    assert error in line
    assert str(file) in line


def test_npz(file):
    x, y = np.arange(8).reshape(4, 2), np.array([0, np.nan, 1, 1])
    found = read(file, {"X_train": x, "y_train": y, "X_test": x[:1], "y_test": [0], "g": [5] * 4}, group="g")
    assert found.table.is_whole_array
    assert found.x.tolist() == found.table.samples.tolist() == x[[0, 2, 3, 0]].tolist()
    assert (found.table.is_test.tolist(), found.table.groups.tolist()) == ([0, 0, 0, 1], [5, 5, 5, 6])
    assert read(file, {"x": x, "y": y}, ignore=["column 1"]).x.tolist() == [[1], [5], [7]]
    assert read(file, {"x": x, "y": ["10", "2"] * 2}).y == ["10", "2"] * 2
    assert read(file, {"age": y * 3, "label": x[:, 0]}).x.tolist() == [[0], [2], [3], [3]]
    images = read(file, {"x": np.ones((4, 5, 5), np.uint8), "y": x, "held": [0, 0, 1, 2]}, test="held")
    assert (images.table.samples.dtype, images.y, images.table.is_test.sum()) == (np.uint8, x.tolist(), 2)


def test_unused_objects_in_npz_are_not_loaded(file):
    class Trap:
        def __reduce__(self):
            return int, (None,)  # raises TypeError

    found = read(file, {"x": X, "y": [0, 1] * 2, "meta": Trap()})
    assert (found.x.tolist(), found.warnings) == (X, "")
    columns = {"a": [1, 5], "y": [0, 1], "who": np.array([Trap()] * 2)}
    assert "left out as Python objects: who" in read(file, columns).warnings
    assert not read(file, columns, ignore=["who"]).warnings


def test_semicolons_that_end_no_row_stay(file):
    assert read(file, "y;a\n1,5;7\n" + "2,5;\n" * 9, numeric=True).y == [1.5] + [2.5] * 9
    assert read(file, "a,y\n" + '1,"b;\nc;";\n' * 4).y == ["b;\nc;"] * 4
    assert read(file, "a,y\n" + "1,b;\n2,b\n" * 4).y == ["b;", "b"] * 4


def test_vectors_in_parquet(file):
    found = read(file, pd.DataFrame({"v": X, "photo": [b"\xff"] * 4, "y": [0, 1] * 2}).to_parquet())
    assert found.x.tolist() == X
    assert "photo" in found.warnings


def test_sheets(file):
    book = openpyxl.Workbook()
    book.active.append(["About this study"])
    for name, value in ("Spring", 1.125), ("Autumn", 2.125):
        sheet = book.create_sheet(name)
        sheet.append(["a", "label", name])
        sheet.append([value, 0, 1])
    book.save(file)
    assert read(file, sheet="autumn", decimal=",").x.tolist() == [[2.125, 1]]
    assert read(file, label="Spring").x.tolist() == [[1.125, 0]]
    with pytest.raises(BadInput, match="sheet to one of: Spring, Autumn"):
        read(file)
    sheet["ZZ100000"] = "stray"
    book.save(file)
    with pytest.raises(BadInput, match="reaches to ZZ100000"):
        read(file)


def test_durations_and_times_in_a_sheet_are_hours(file):
    book, hours = openpyxl.Workbook(), [0, 6.5, 24, 24.25, 1500, 23.75]
    book.active.append(["duration", "duration as clock", "clock", "label"])
    for row, one in enumerate(hours, start=2):
        book.active.append([timedelta(hours=one), one / 24, time(int(one % 24), int(one % 1 * 60)), 0])
        book.active.cell(row, 2).number_format = "h:mm"
    book.save(file)
    assert read(file).x.tolist() == [[one, one, one % 24] for one in hours]


@pytest.mark.parametrize("level", [1, 5, 9])
def test_bzip2_of_each_level(file, level):
    assert read(file, bz2.compress(f"a,b,y\n{BODY}".encode(), level)).x.tolist() == X
    assert read(file, f"BZh{level},b,y\n{BODY}").x.tolist() == X


def test_each_column_gives_heartbeats(tmp_path, monkeypatch):
    monkeypatch.setattr("node.host.array_cache.cache_folder", lambda: tmp_path)
    signs = []
    with on_progress(lambda: signs.append(1)):
        read(tmp_path / "t.npz", {"x": np.eye(4, 30), "y": [0, 1, 0, 1]})
    assert len(signs) >= 4 * 30  # converted, parsed, counted, encoded


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "cp1252"])
def test_only_windows_1252_gets_a_note(file, encoding):
    file.write_text("größe,b,label\n" + BODY, encoding=encoding)
    table = read_table(str(file), Data(kind="table", file=str(file)), numeric_labels=False)
    assert [column.name for column in table.values] == ["größe", "b"]
    assert any("read as Windows-1252" in note for note in table.notes) == (encoding == "cp1252")


@pytest.mark.parametrize("cell", ["0.5,", "0.5, ", "0.5 ", '"a,b";'])
def test_wide_line_is_refused_before_it_is_split(monkeypatch, cell):
    for module in ("cells", "csv_file"):
        monkeypatch.setattr(f"node.workloads.tables.{module}.MAX_COLUMNS", 20)
    monkeypatch.setattr("node.workloads.tables.csv_file._rows", None)
    with pytest.raises(BadInput, match="has 40 columns, and a table may have 20"):
        read_csv(("A title\n" + cell * 39 + "1\n").encode(), "t", Data(), [])


@pytest.mark.parametrize("row", ["{}" + " " * 30 + "1", '"' + "a," * 30 + '",{}'])
def test_padding_and_quoted_separators_make_no_wide_line(monkeypatch, row):
    for module in ("cells", "csv_file"):
        monkeypatch.setattr(f"node.workloads.tables.{module}.MAX_COLUMNS", 20)
    lines = "".join(row.format(k) + "\n" for k in range(4))
    assert len(read_csv(lines.encode(), "t", Data(), []).columns) == 2
