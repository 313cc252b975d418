"""Every ordinary way to save a table gives the result of the clean one; no damage gives a traceback."""

import csv
import gzip
import io
from datetime import date, timedelta

import numpy as np
import pandas as pd
import pytest

from node.workloads.tables.table import encode_rows
from protocol.errors import BadInput
from tests.support.tables import read

NAMES = ["body mass", "visits", "home town", "born", "member", "label"]


def pick(rng, *options):
    return options[rng.integers(len(options))]


def draw_table(rng):
    """Return names and rows, with gaps; the last row shows the decimal mark and the order of dates."""
    rows = [
        [
            round(rng.normal(0, 3000), 2),
            int(rng.integers(5000)),
            pick(rng, "Zürich", "New York, NY", 'the "Hub"; east', "None"),
            date(2020, 1, 1) + timedelta(int(rng.integers(900))),
            pick(rng, True, False),
        ]
        for _ in range(rng.integers(20, 40))
    ]
    rows = [[None if rng.random() < 0.1 else cell for cell in row] + [pick(rng, "y", "n")] for row in rows]
    rows += [[0.25, 1, "Zürich", date(2021, 3, 25), True, "y"]]
    order = rng.permutation(len(NAMES))
    return [NAMES[k] for k in order], [[row[k] for k in order] for row in rows]


def as_people_save(names, rows, rng):
    """Return the bytes of a CSV with many habits at once, and the settings that it needs."""
    separator, gap = pick(rng, *",;\t|"), pick(rng, "", "NA", "?", "NaN", "#N/A", "null")
    marks, thousands = str.maketrans(".,", pick(rng, ".,", ",.", ", ", ".'")), pick(rng, "", ",")
    dates = pick(rng, "%Y-%m-%d", "%d.%m.%Y", "%m/%d/%Y", "%d/%m/%y", "%d %b %Y", "%B %d, %Y", "%F 00:00:00")
    pad = pick(rng, "", "", " ")

    def text(cell):
        if isinstance(cell, date):
            return cell.strftime(dates)
        if isinstance(cell, bool | str):
            return pick(rng, str, str, str.upper)(str(cell))
        return gap if cell is None else format(cell, thousands).translate(marks)

    body = [[pad + text(cell) + pad for cell in row] for row in rows]
    spelt = pick(rng, str, str.upper, str.title, lambda name: f" {name.replace(' ', '_')} ")
    header, form = list(map(spelt, names)), pick(rng, "plain", "R", "pandas", "none", "trailing", "twice")
    if form in ("R", "pandas"):
        header, body = [""] * (form == "pandas") + header, [[k, *row] for k, row in enumerate(body)]
    if form == "trailing":
        header, body = header + pick(rng, [], [""]), [[*row, ""] for row in body]
    blank = [""] * len(body[0])
    body[9:9] = [header] if form == "twice" else pick(rng, [], [], [[]], [blank], [["# checked"]])
    title = pick(rng, [], [], [["Survey of 2024, all sites"], []], [["Survey", *blank[1:]], blank])
    footer = pick(rng, [], [], [[], ["Source: own data"]], [blank, blank])
    out = io.StringIO()
    quoting, end = pick(rng, csv.QUOTE_MINIMAL, csv.QUOTE_ALL), pick(rng, "\n", "\r\n", "\r")
    writer = csv.writer(out, delimiter=separator, quoting=quoting, lineterminator=end)
    writer.writerows(title + [header] * (form != "none") + body + footer)
    content = out.getvalue().encode(pick(rng, "utf-8", "utf-8-sig", "utf-16", "cp1252"))
    return pick(rng, bytes, bytes, gzip.compress)(content), {"columns": names} if form == "none" else {}


def as_programs_save(frame, form):
    out = io.BytesIO()
    if form == "parquet":
        frame.set_axis(frame.index.to_numpy() ** 2).astype({"label": "category"}).to_parquet(out)
    elif form == "xlsx":
        frame.to_excel(out, startrow=2, startcol=1)
    elif form == "npz":
        x = frame.drop(columns="label").astype(object).fillna("").to_numpy().astype(str)
        np.savez(out, X=x, y=np.array(frame["label"].tolist()))
    else:
        frame.to_csv(out, index=False, compression="zip" if form == "zip" else None)
    return out.getvalue()


@pytest.mark.parametrize("seed", range(40))
def test_habits_do_not_change_the_result(file, seed):
    rng = np.random.default_rng(seed)
    names, rows = draw_table(rng)
    clean = read(file, pd.DataFrame(rows, columns=names).to_csv(index=False))
    assert sorted(one.kind for one in clean.columns) == ["categories", "dates", *["numbers"] * 3]
    content, settings = as_people_save(names, rows, rng)
    found = read(file, content, **settings)
    np.testing.assert_array_equal(found.x, clean.x)
    assert [label.lower() for label in found.y] == [row[names.index("label")] for row in rows]


@pytest.mark.parametrize("form", ["parquet", "xlsx", "npz", "zip"])
def test_formats_do_not_change_the_result(file, form):
    names, rows = draw_table(np.random.default_rng(1))
    frame = pd.DataFrame(rows, columns=names)
    clean, found = (read(file, as_programs_save(frame, one)) for one in ("csv", form))
    np.testing.assert_array_equal(found.x, clean.x)
    assert found.y == clean.y
    for raw in file, frame, frame.to_dict("records"), frame.to_dict("list"), frame.convert_dtypes():
        np.testing.assert_array_equal(encode_rows(raw, clean.columns, clean.data)[0], clean.x)


@pytest.mark.parametrize("seed", range(40))
def test_damage_is_read_or_refused_in_one_line(file, seed):
    rng = np.random.default_rng(seed)
    names, rows = draw_table(rng)
    form = pick(rng, "csv", "csv", "csv", "parquet", "xlsx", "npz", "zip")
    content = bytearray(as_programs_save(pd.DataFrame(rows[: pick(rng, 1, 3, 40)], columns=names), form))
    for place in rng.integers(len(content), size=pick(rng, 1, 3, 20)):
        content[place] = pick(rng, *b'",;\n #-e9\xff')
    try:
        is_fine = np.isfinite(read(file, bytes(content[: pick(rng, None, None, len(content) // 2)])).x).all()
    except BadInput as error:
        is_fine = str(file) in str(error) and "\n" not in str(error)
    assert is_fine
