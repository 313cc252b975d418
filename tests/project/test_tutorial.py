"""docs/tutorial.md and examples/study.ipynb, as a reader follows them."""

import re
from pathlib import Path

import nbformat
import pytest
from nbclient import NotebookClient

from tests.support import ROOT
from tests.support.manual.reader import Reader
from tests.support.runs import RUN_WALL_S


@pytest.mark.processes
def test_tutorial(tmp_path, commands, forked_python):
    """Files are written and commands run in the order of the page, in an empty folder."""
    with Reader.open("docs/tutorial.md", tmp_path, commands, forked_python) as reader:
        for line, output in reader.follow():
            # The two steps that are left of the training cannot beat the most frequent class.
            others = [one for one in re.findall("warning:.*", output) if "most frequent class" not in one]
            assert bool(others) == ("=-10" in line), line  # the weak radio cuts the network
            assert all("the radio lost every packet" in one for one in others), line
        assert Path("loss.pdf").exists()


@pytest.mark.long
@pytest.mark.processes
def test_study_notebook(tmp_path):
    """It runs in an empty folder; here with one seed and few rounds."""
    book = nbformat.read(ROOT / "examples/study.ipynb", as_version=4)
    first, *_, last = [cell for cell in book.cells if cell.cell_type == "code"]
    first.source += "\nSEEDS, TARGET = [1], 0.01\nexperiment |= {'devices': 3, 'rounds': 2}"
    NotebookClient(book, timeout=RUN_WALL_S, resources={"metadata": {"path": tmp_path}}).execute()
    conclusion = last.outputs[0]["data"]["text/markdown"]
    assert "with 1 of 1 seeds" in conclusion
    assert float(re.search(r"needed ([\d.]+) times", conclusion)[1]) > 1
    assert (tmp_path / "compression.pdf").exists()
