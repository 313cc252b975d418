"""Renders the tables of the terminal for Python users: as HTML in notebooks, or as plain text."""

from collections.abc import Iterable
from html import escape
from io import StringIO

from rich.console import Console, JustifyMethod, RenderableType
from rich.table import Table
from rich.text import Text
from rich.tree import Tree

from coordinator.results.summary.table_parts import HEADING

_CELL_STYLE = "white-space: pre-wrap; padding: 0.2em 0.6em"
_NO_MATH = "tex2jax_ignore mathjax_ignore"
"""Classes that keep MathJax from typesetting users' text between dollar signs."""


def as_html(parts: Iterable[RenderableType]) -> str:
    """Return tables, trees and lines of text as one HTML element. All text is escaped."""
    return f'<div class="{_NO_MATH}">{"".join(map(_element, parts))}</div>'


def as_text(parts: Iterable[RenderableType]) -> str:
    """Return tables, trees and lines of text as a terminal shows them, without colours."""
    text = StringIO()
    console = Console(file=text, markup=False, emoji=False, force_terminal=False, force_jupyter=False)
    console.print(*parts, sep="\n")
    return text.getvalue().rstrip()


def _element(part: RenderableType) -> str:
    match part:
        case Table():
            return _table(part)
        case Tree():
            return f"<ul>{_branch(part)}</ul>"
        case _:
            return f'<p style="white-space: pre-wrap">{escape(str(part))}</p>'


def _table(table: Table) -> str:
    sides = [column.justify for column in table.columns]
    headers = (str(column.header).replace("\n", " ") for column in table.columns)
    head = f"<thead>{_row('th', headers, sides)}</thead>" if table.show_header else ""
    cells = zip(*(column.cells for column in table.columns), strict=True)
    body = "".join(
        _row("th" if row.style == HEADING else "td", map(str, values), sides)
        for row, values in zip(table.rows, cells, strict=True)
    )
    title = f"<p><strong>{escape(str(table.title))}</strong></p>" if table.title else ""
    caption = _element(Text(str(table.caption))) if table.caption else ""
    return f'{title}<table style="margin-left: 0">{head}<tbody>{body}</tbody></table>{caption}'


def _row(tag: str, texts: Iterable[str], sides: Iterable[JustifyMethod]) -> str:
    cells = (
        f'<{tag} style="text-align: {side}; {_CELL_STYLE}">{escape(text)}</{tag}>'
        for text, side in zip(texts, sides, strict=True)
    )
    return f"<tr>{''.join(cells)}</tr>"


def _branch(tree: Tree) -> str:
    below = f"<ul>{''.join(map(_branch, tree.children))}</ul>" if tree.children else ""
    return f"<li>{escape(str(tree.label))}{below}</li>"
