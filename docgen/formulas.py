"""Hook of mkdocs: typesets formulas as MathML, which browsers show without scripts."""
# See docs/decisions/0150-the-manual-is-readable-offline.md

import re
from html import unescape

from math_core import LatexError
from mkdocs.plugins import get_plugin_logger
from mkdocs.structure.pages import Page

from hearsay.cli.docs.formulas import as_mathml

_FORMULA = re.compile(r'<(span|div) class="arithmatex">\\[(\[](.*?)\\[)\]]</\1>', re.DOTALL)


def on_page_content(html: str, page: Page, **_: object) -> str:
    """Replace the LaTeX that the extension arithmatex has marked. A warning ends a strict build."""
    warn = get_plugin_logger("formulas").warning

    def typeset(formula: re.Match[str]) -> str:
        tag, latex = formula[1], unescape(formula[2]).strip()
        try:
            mathml = as_mathml(latex, display=tag == "div")
        except LatexError as error:
            warn(f"{page.file.src_uri}: cannot typeset {latex}: {error}")
            return formula[0]
        return f'<{tag} class="formula">{mathml}</{tag}>'

    return _FORMULA.sub(typeset, html)
