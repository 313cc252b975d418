"""Finds what `hearsay docs` prints: a page, the list of pages, or the settings and pages that match."""

import re
import shutil
from collections.abc import Iterator, Mapping
from pathlib import Path

import typer

from hearsay.manual.contents import LISTED, PARTS
from hearsay.manual.page import render
from hearsay.manual.wrapping import MAX_WIDTH, labelled, wrap
from protocol.errors import BadInput
from protocol.host.bundled import DOCS

_MIN_WIDTH = 30
_NUM_PAGES = 5
_NUM_PAGES_BELOW_SETTING = 3


def look_up(query: str, *, markdown: bool) -> str:
    """Return the text for the words of the command; markdown: a page's source. Raises BadInput."""
    files = {file.relative_to(DOCS).with_suffix("").as_posix(): file for file in DOCS.rglob("*.md")}
    listed = {name: file for name, file in sorted(files.items()) if name in LISTED}
    name = re.sub(r"^(docs/|\.\./)|(\.md)?(#.*)?$", "", query)
    width = max(_MIN_WIDTH, min(MAX_WIDTH, shutil.get_terminal_size().columns))
    if name in files:
        text = files[name].read_text(encoding="utf-8")
        return text if markdown else render(text, name, width)
    if markdown:
        raise BadInput("--markdown: needs the name of a page; `hearsay docs` lists the pages")
    return _explain(query, name, listed, width) if query else "\n".join(_contents(listed, width))


def _contents(pages: Mapping[str, Path], width: int) -> Iterator[str]:
    """Yield the lines of the list of pages."""
    longest = max(map(len, pages), default=0)
    for title, names in PARTS.items():
        if rows := [(name.ljust(longest), _title(pages[name])) for name in names if name in pages]:
            yield typer.style(title, bold=True)
            yield from labelled(rows, width)
            yield ""
    yield from wrap(
        "Start with the first page of a part. `hearsay docs WORD` prints a page, explains a setting, or "
        f"searches the manual. The files are in {DOCS}",
        width,
    )


def _explain(query: str, name: str, pages: Mapping[str, Path], width: int) -> str:
    """Return the help on the settings that a query names, and the best pages; raises BadInput for none."""
    from hearsay.manual.search import search
    from hearsay.manual.settings import explain_settings
    from protocol.experiment.files.fields import all_fields
    from protocol.experiment.files.suggestions import closest, settings_called

    parts = []
    is_link = query.startswith(("docs/", "../")) or ".md" in query
    if not is_link:
        if keys := settings_called(query.replace(" ", "_")):
            parts.append(explain_settings(keys, width))
            pages = {page: file for page, file in pages.items() if page != "settings"}
        if hits := search(query, pages, _NUM_PAGES_BELOW_SETTING if keys else _NUM_PAGES):
            parts.append("\n".join(["In the manual:", *(line for hit in hits for line in hit.lines(width))]))
    if parts:
        return "\n\n".join(parts)
    short_names = [key.rpartition(".")[2] for key in all_fields()]
    match = closest(name, [*pages, *all_fields(), *short_names])
    remedy = f"did you mean {match!r}?" if match else "`hearsay docs` lists the pages"
    what = "no such page of the manual" if is_link else "no page or setting has this name or these words"
    raise BadInput(f"{query}: {what}; {remedy}")


def _title(file: Path) -> str:
    heading = re.search("^# (.+)", file.read_text(encoding="utf-8"), re.MULTILINE)
    return heading[1] if heading else ""
