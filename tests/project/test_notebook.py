"""The saved outputs of examples/study.ipynb are those of its code, and its text agrees with them."""

import copy
import json
import re

import nbformat
import pytest
from nbclient import NotebookClient

from docgen import notebook

BOOK = nbformat.read(notebook.FILE, as_version=4)
STALE = f"run `{notebook.COMMAND}`, and check the notebook's conclusion"


def results(book):
    """Return the text of each table and of the computed conclusion."""
    outputs = (one for cell in book.cells for one in cell.get("outputs", ()))
    data = (one.data for one in outputs if one.output_type == "execute_result")
    return [one.get("text/markdown") or one["text/plain"] for one in data]


def numbers(text):
    return [float(one) for one in re.findall(r"\b\d+(?:\.\d+)?\b", text)]


def test_outputs_are_of_the_present_code():
    assert BOOK.metadata.hearsay.code_sha256 == notebook.code_digest(BOOK), STALE
    assert len(results(BOOK)) == 4


def test_outputs_name_no_path():
    outputs = [one.data for cell in BOOK.cells for one in cell.get("outputs", ())]
    text = json.dumps([value for data in outputs for kind, value in data.items() if kind != "image/png"])
    assert not re.search(r"(?<![<\w])/\w+/|runs/", text)


def test_conclusion_agrees_with_the_outputs():
    plan, _, table, ratio = results(BOOK)
    assert "about a ninth of the energy" in BOOK.cells[-1].source
    assert round(float(re.search(r"needed ([\d.]+)", ratio)[1])) == 9
    assert "a fourteenth of the size" in BOOK.cells[-1].source
    assert round(numbers(plan)[0] / numbers(plan)[3]) == 14
    (accuracy, _, rounds, _), (quantised_accuracy, _, quantised_rounds, _) = (
        numbers(re.search(f"^{method} .+", table, re.MULTILINE)[0])
        for method in ("exact_diffusion", "two_bits")
    )
    assert abs(accuracy - quantised_accuracy) < 0.01
    assert abs(rounds - quantised_rounds) < 1


@pytest.mark.release
@pytest.mark.processes
def test_plan_and_first_run_give_the_saved_numbers(tmp_path):
    """The tolerance allows for the rounding of another processor, which changes a few predictions."""
    book = copy.deepcopy(BOOK)
    book.cells = book.cells[: next(n for n, cell in enumerate(book.cells) if "## Sweep" in cell.source)]
    NotebookClient(book, resources={"metadata": {"path": tmp_path}}).execute()
    for fresh, saved in zip(results(book), results(BOOK)[:2], strict=True):
        assert numbers(fresh) == pytest.approx(numbers(saved), rel=0.02), STALE
