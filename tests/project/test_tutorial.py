"""docs/tutorial.md and examples/study.ipynb, as a reader follows them."""

import re
import shlex
import subprocess
import sys
from pathlib import Path

import nbformat
import pytest
from nbclient import NotebookClient

from tests.support import ROOT
from tests.support.runs import RUN_WALL_S

NO_SWEEP_FIGURE = "from unittest.mock import patch; patch('hearsay.sweeps.analysis.figure.draw').start()"


def blocks(page):
    """Return (language, text) of the code blocks of a page."""
    text = (ROOT / page).read_text(encoding="utf-8")
    return re.findall(r"^```(sh|python|toml)\n(.+?)^```", text, re.MULTILINE | re.DOTALL)


@pytest.mark.processes
def test_tutorial(tmp_path, monkeypatch, commands):
    """Files are written and commands run in the order of the page, in an empty folder."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PATH", str(Path(sys.executable).parent), prepend=":")
    for language, whole in blocks("docs/tutorial.md"):
        text = whole.replace("rounds = 20", "rounds = 2").replace("seed=1:3", "seed=1")  # enough here
        text = text.replace("devices = 8", "devices = 3").replace("=0:0.8:0.2", "=0,0.2")
        if language != "sh":
            Path(text.split()[1]).write_text(text)  # its name is in the first line, a comment
            continue
        for line in text.replace("\\\n", "").splitlines():
            if line.startswith("hearsay "):
                # Each figure takes seconds: that of `hearsay plot` is enough here.
                options = ["--no-figure"] * line.startswith("hearsay run")
                options += ["--set=training.local_steps=1"] * ("activity.toml" in line)
                before = NO_SWEEP_FIGURE if line.startswith("hearsay sweep") else ""
                command = commands.start(*shlex.split(line)[1:], *options, before=before)
                stdout, stderr = command.communicate(timeout=300)
                assert command.returncode == 0, stderr
                # The two steps that are left of the training cannot beat the most frequent class.
                said = re.findall("warning:.*", stdout + stderr)
                others = [one for one in said if "most frequent class" not in one]
                assert bool(others) == ("=-10" in line), line  # the weak radio cuts the network
                assert all("the radio lost every packet" in one for one in others), line
            else:
                subprocess.run(shlex.split(line), check=True)
    assert (tmp_path / "loss.pdf").exists()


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
