"""The documentation as a site: `make docs` builds it without internet."""

import json
import os
import re
import subprocess
import sys
from types import SimpleNamespace

import pytest
from markdown import markdown
from mkdocs.config import load_config

from docgen import formulas
from hearsay.manual.contents import LISTED, PARTS
from tests.support import ROOT


def typeset(text):
    """Return Markdown as the site shows it."""
    config = load_config(str(ROOT / "mkdocs.yml"))
    html = markdown(text, extensions=config.markdown_extensions, extension_configs=config.mdx_configs)
    return formulas.on_page_content(html, SimpleNamespace(file=SimpleNamespace(src_uri="page.md")))


def test_formulas_become_mathml():
    html = typeset("If $a_i < b_j$, then\n\n$$\n\\frac{x}{2} \\tag{7}\n$$\n\n| a |\n|---|\n| $c^2$ |")
    assert html.count("<math") == 3
    assert all(
        part in html for part in ("<msub>", "&lt;", '<math display="block"', "<mfrac>", "(7)", "<msup>")
    )


@pytest.mark.parametrize(
    "text",
    [
        "`cp $A/$B .`",
        "```console\n$ echo $A$B $$\n```",
        "Set $HOME and $PATH.",
        "$5 or $6",
        r"\[data\] \(x\)",
    ],
)
def test_shell_text_is_no_formula(text):
    html = typeset(text)
    assert "<math" not in html
    assert html.count("$") == text.count("$")


def test_wrong_formula_causes_a_warning(monkeypatch):
    warnings = []
    monkeypatch.setattr(formulas, "get_plugin_logger", lambda _: SimpleNamespace(warning=warnings.append))
    typeset(r"$\nosuchcommand x$")
    assert [text.partition(": cannot typeset")[0] for text in warnings] == ["page.md"]


@pytest.mark.processes
def test_site_has_no_broken_link_and_loads_nothing_from_other_hosts(tmp_path):
    """The build fails on broken links, and on pages outside the navigation: mkdocs.yml says `strict`."""
    build = subprocess.run(
        [sys.executable, "-m", "mkdocs", "build", "--site-dir", tmp_path],
        cwd=ROOT,
        env=os.environ | {"NO_MKDOCS_2_WARNING": "1"},
        capture_output=True,
        text=True,
    )
    assert build.returncode == 0, build.stderr
    pages = {path: path.read_text() for path in tmp_path.rglob("*.html")}
    assert tmp_path / "tutorial.html" in pages
    assert all(part in pages[tmp_path / "study.html"] for part in ("<table>", 'src="data:image/png'))
    tabs = re.findall(
        r'href="(\S+)\.html" class="md-tabs__link">\s*(.+?)\s*</a>', pages[tmp_path / "index.html"]
    )
    assert tabs == [(names[0].replace("README", "index"), title) for title, names in PARTS.items()]
    assert tmp_path / "developers/architecture.html" in pages
    searched = [
        one["location"] for one in json.loads((tmp_path / "search/search_index.json").read_text())["docs"]
    ]
    names = {one.partition(".html")[0].replace("index", "README") for one in searched}
    assert names == {*LISTED, "study"}
    for path, page in pages.items():
        text = re.sub(r"<(code|script)\b.*?</\1>", "", page, flags=re.DOTALL)
        assert not re.search(r"\$[^$<]*[\\_^][^$<]*\$|\$\$", text), (
            f"{path.name} has a formula that is not typeset"
        )
        loaded = re.findall(
            r"<(?:script|link|img|iframe|source)\b[^>]*? (?:src|href)=[\"']?([^\"' >]+)", page
        )
        assert loaded, path
        assert not [url for url in loaded if re.match("(?:https?:)?//", url)], path
