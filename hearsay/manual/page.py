"""Renders a page of the manual for a terminal, with rich."""

import posixpath
import re

from rich.console import Console, ConsoleOptions, RenderResult
from rich.markdown import CodeBlock, Markdown, TableElement
from rich.rule import Rule
from rich.table import Table
from rich.text import Text

_CODE_OR_FORMULA = re.compile(
    r"(?P<code>```.*?```|`[^`]+`)|\$\$(?P<displayed>[^$]+)\$\$|\$(?!\s)[^$`]+(?<!\s)\$", re.DOTALL
)
_LINK_WITHIN_PAGE = re.compile(r"\[(`[^`]+`|[^][]+)\]\(#[^)]*\)")
_MAX_PADDED_COLUMNS = 6


class _VerbatimCode(CodeBlock):
    """A Markdown code block that is printed without indentation or wrapping, so that it can be pasted."""

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> RenderResult:
        yield Rule(style="dim")
        yield Text(self.text.plain.rstrip(), no_wrap=True, overflow="ignore")
        yield Rule(style="dim")


class _WholeTable(TableElement):
    """A Markdown table whose cells wrap long words, which rich would otherwise cut off."""

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> RenderResult:
        for table in super().__rich_console__(console, options):
            if isinstance(table, Table):
                table.show_edge = False
                if len(table.columns) > _MAX_PADDED_COLUMNS:
                    table.padding = 0
                for column in table.columns:
                    column.overflow = "fold"
            yield table


class _Page(Markdown):
    elements = Markdown.elements | {"fence": _VerbatimCode, "table_open": _WholeTable}


def render(markdown: str, name: str, width: int) -> str:
    """Return the text of the page with this name. It has styles only if stdout is a terminal."""
    markdown = _LINK_WITHIN_PAGE.sub(r"\1", _CODE_OR_FORMULA.sub(_formula_as_code, markdown))
    page = _Page(markdown, hyperlinks=False)
    for token in (child for block in page.parsed for child in block.children or ()):
        if token.type == "html_inline":  # rich drops it
            token.type = "hardbreak" if token.content == "<br>" else "text"
        elif token.type == "link_open" and "://" not in (target := str(token.attrs["href"])):
            # `hearsay docs` finds a page by its path from the top of the manual.
            token.attrs["href"] = posixpath.normpath(posixpath.join(posixpath.dirname(name), target))
    console = Console(width=width)
    with console.capture() as captured:
        console.print(page, crop=False)
    return "\n".join(line.rstrip() for line in captured.get().splitlines())


def _formula_as_code(found: re.Match[str]) -> str:
    """Mark LaTeX as code, since Markdown would take its backslashes and underscores for markup."""
    if found["displayed"]:
        return f"```\n{found['displayed'].strip()}\n```"
    return found["code"] or f"`{found[0]}`"
