"""The list of pages that `hearsay docs` shows."""

import re

from hearsay.manual.contents import LISTED
from protocol.host.bundled import DOCS
from tests.support.cli import invoke

PAGES = {file.relative_to(DOCS).with_suffix("").as_posix() for file in DOCS.rglob("*.md")}


def test_each_page_for_users_is_in_one_part():
    for_users = {name for name in PAGES if not name.startswith(("decisions/", "developers/"))}
    assert sorted(LISTED) == sorted(for_users | {"developers/benchmarks", "developers/ns3"})


def test_pages_are_listed_by_purpose():
    shown = invoke("docs").stdout
    assert re.findall(r"^  (\S+)", shown, re.MULTILINE) == list(LISTED)
    assert "\nContainers\n  docker " in shown
    assert re.search("^  settings +Settings$", shown, re.MULTILINE)
    assert shown.replace("\n", "").endswith(str(DOCS))


def test_pages_for_developers_are_printed_but_not_searched():
    assert invoke("docs", "developers/architecture").stdout.lstrip().startswith("Architecture\n")
    assert "developers/architecture" not in invoke("docs", "architecture").stdout


def test_measurements_are_searched():
    assert "hearsay docs developers/ns3 " in invoke("docs", "ns-3").stdout


def test_markdown_needs_a_page():
    result = invoke("docs", "learning_rate", "--markdown")
    assert (result.exit_code, result.stdout) == (2, "")
    assert "--markdown: needs the name of a page" in result.stderr
