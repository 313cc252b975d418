"""`hearsay report --html` without a browser."""

import gzip
import shutil

import pytest
from typer.testing import CliRunner

from hearsay.cli.app import app
from tests.support import ROOT

RUN = ROOT / "tests/releases/stored/format2/run"


def report(*arguments):
    return CliRunner().invoke(app, ["report", *map(str, arguments)])


@pytest.fixture
def small_library(tmp_path_factory, monkeypatch):
    """Take a packed library, as the images have."""
    file = tmp_path_factory.mktemp("library") / "plotly.min.js.gz"
    file.write_bytes(gzip.compress(b"// charts"))
    monkeypatch.setattr("hearsay.dashboard.html_file.chart_library", lambda: file)


def test_writes_only_the_page(tmp_path, small_library):
    shutil.copytree(RUN, tmp_path / "run", ignore=shutil.ignore_patterns("summary.json"))
    before = set(tmp_path.rglob("*"))
    assert report(tmp_path / "run", "--html", tmp_path / "page.html").exit_code == 0
    assert set(tmp_path.rglob("*")) - before == {tmp_path / "page.html"}
    page = (tmp_path / "page.html").read_text()
    assert '="static/' not in page
    assert str(tmp_path) not in page, "the file is passed on"


@pytest.mark.parametrize(
    ("arguments", "words"),
    [
        ((".", "--html", "page.html"), "has no run"),
        (("absent", "--html", "page.html"), "no such folder"),
        ((RUN, "--html", "absent/page.html"), "No such file or directory"),
        ((RUN, "--html", "summary.json"), "such as run.html"),
        ((RUN, "--html", "page.html", "--json"), "use one of them"),
    ],
)
def test_bad_input(arguments, words, tmp_path, monkeypatch, small_library):
    monkeypatch.chdir(tmp_path)
    result = report(*arguments)
    [line] = result.stderr.splitlines()
    assert (result.exit_code, words in line) == (2, True), line
    assert not list(tmp_path.iterdir())
