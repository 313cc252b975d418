"""The list of pages that `hearsay docs` shows."""

import re

from hearsay.manual.contents import FOR_DEVELOPERS, PARTS
from protocol.host.bundled import DOCS
from tests.support.cli import invoke

PAGES = {file.relative_to(DOCS).with_suffix("").as_posix() for file in DOCS.rglob("*.md")}
LISTED = [name for names in PARTS.values() for name in names]


def test_each_page_for_users_is_in_one_part():
    assert sorted(LISTED) == sorted(name for name in PAGES if not name.startswith(FOR_DEVELOPERS))


def test_pages_are_listed_by_purpose():
    shown = invoke("docs").stdout
    assert re.findall(r"^  (\S+)", shown, re.MULTILINE) == LISTED
    assert "\nContainers\n  docker " in shown
    assert re.search("^  settings +Settings$", shown, re.MULTILINE)
    assert shown.replace("\n", "").endswith(str(DOCS))


def test_pages_for_developers_are_printed_but_not_searched():
    assert invoke("docs", "developers/architecture").stdout.lstrip().startswith("Architecture\n")
    assert "developers/" not in invoke("docs", "architecture").stdout


def test_markdown_needs_a_page():
    result = invoke("docs", "learning_rate", "--markdown")
    assert (result.exit_code, result.stdout) == (2, "")
    assert "--markdown: needs the name of a page" in result.stderr
