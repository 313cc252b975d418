"""The source, the architecture page and the decision records refer to each other."""

import re

from tests.support import ROOT

DECISIONS = sorted((ROOT / "docs/decisions").glob("*.md"))


def test_modules_link_to_all_decisions_and_to_no_missing_one():
    packages = ("protocol", "node", "coordinator", "hearsay")
    source = "".join(file.read_text("utf-8") for name in packages for file in (ROOT / name).rglob("*.py"))
    sections = {
        f"{page.name}#{heading.lower().replace(' ', '-')}"
        for page in DECISIONS
        for heading in re.findall(r"(?m)^## (.+)$", page.read_text("utf-8"))
    }
    assert sections
    assert set(re.findall(r"docs/decisions/([\w.#-]*\w)", source)) == sections


def test_the_architecture_page_links_to_each_page_of_decisions():
    text = (ROOT / "docs/developers/architecture.md").read_text("utf-8")
    assert [page.name for page in DECISIONS if f"](../decisions/{page.name})" not in text] == []


def test_the_architecture_page_names_existing_modules():
    named = re.findall(r"`([\w/]+\.py)`", (ROOT / "docs/developers/architecture.md").read_text("utf-8"))
    assert named
    assert [name for name in named if not (ROOT / name).is_file()] == []


def test_the_optional_subjects_name_existing_files():
    page = (ROOT / "docs/developers/source.md").read_text("utf-8")
    named = re.findall("`(.+?)`", page.split("\n## Optional subjects")[1].split("\n## ")[0])
    assert named
    assert [name for name in named if not (ROOT / name).exists()] == []
