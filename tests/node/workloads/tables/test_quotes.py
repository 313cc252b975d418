"""Quotation marks as text and as quotes."""

import csv

import numpy as np
import pandas as pd
import pytest

from node.workloads.tables.table import read_table, texts_of_rows
from protocol.errors import BadInput
from protocol.experiment.sections.learning import Data

STRAYS = {
    "closed by a later row": {3: '"never again', 20: 'only 13"'},
    "closed by the next row": {3: '"never again', 4: 'only 13"'},
    "never closed": {3: '"never again'},
    "first row": {0: '"never again'},
    "last row": {29: '"never again'},
    "opened twice": {3: '"never', 9: '"again', 12: 'a 5" disk'},
    "ditto marks": {3: '"', 4: '"', 8: '"'},
}


def texts(file, content, **settings):
    """Return the texts of a table, and its notes and warnings."""
    file.write_text(content)
    data = Data(kind="table", file=str(file), **settings)
    table = read_table(str(file), data, numeric_labels=False, as_texts=True)
    assert texts_of_rows(file, data) == table.texts()
    return [text for (text,) in table.texts()], "\n".join(table.notes), "\n".join(table.warnings)


def frame_of(cells, order=("text", "stars", "label")):
    column = [cells.get(k, f"review {k}") for k in range(30)]
    return pd.DataFrame({"text": column, "stars": np.arange(30) % 5, "label": ["no", "yes"] * 15})[
        list(order)
    ]


def unquoted(frame, separator):
    return frame.to_csv(sep=separator, index=False, quoting=csv.QUOTE_NONE, quotechar="\a")


@pytest.mark.parametrize("separator", "\t,;")
@pytest.mark.parametrize("order", [("text", "label"), ("label", "stars", "text")], ids=["first", "last"])
@pytest.mark.parametrize("strays", STRAYS.values(), ids=STRAYS)
def test_stray_marks_are_text(file, strays, order, separator):
    frame = frame_of(strays, order)
    found, notes, warnings = texts(file, unquoted(frame, separator))
    assert found == list(frame.text)
    assert f"line {min(strays) + 2}" in (notes if separator == "\t" else warnings)


def test_tsv_without_quoting_keeps_all_marks(file):
    frame = frame_of({1: '"Good" is too much', 2: '"Jaws"', 3: '""'})
    assert texts(file, unquoted(frame, "\t"))[0] == list(frame.text)


@pytest.mark.parametrize("separator", "\t,")
@pytest.mark.parametrize("quoting", [csv.QUOTE_MINIMAL, csv.QUOTE_ALL])
def test_quoted_files_are_read_as_they_were_written(file, separator, quoting):
    rng, parts = np.random.default_rng(0), ["word", '"', "\n", ", ", "7", "a\tb"]
    for order in ("text", "label"), ("stars", "text", "label"), ("label", "text"):
        frame = frame_of({k: "".join(rng.choice(parts, 6)) + "." for k in range(0, 30, 2)}, order)
        found, notes, warnings = texts(file, frame.to_csv(sep=separator, index=False, quoting=quoting))
        assert (found, notes, warnings) == (list(frame.text), "", "")


@pytest.mark.parametrize("others", [{}, {9: "first\nsecond"}], ids=["alone", "among others"])
def test_line_of_a_text_may_end_with_a_comma(file, others):
    frame = frame_of({3: "Dear John,\nthank you"} | others, ("text", "label")).assign(label=np.arange(30) % 2)
    assert texts(file, frame.to_csv(index=False)) == (list(frame.text), "", "")


def test_rows_in_a_quoted_cell_get_a_warning_and_the_setting_decides(file):
    content = unquoted(frame_of(STRAYS["closed by a later row"]), ",").replace("review 9,4", "review 9")
    found, _, warnings = texts(file, content)
    assert (len(found), "lines that look like rows: 5 to 22" in warnings) == (13, True)
    assert texts(file, content, quoting="csv") == (found, "", "")
    with pytest.raises(BadInput, match="line 11 has 2 cells"):
        texts(file, content, quoting="none")
