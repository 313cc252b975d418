"""`hearsay docs`: prints a page of the manual, explains a setting, or searches the manual."""
# See docs/decisions/0150-the-manual-is-readable-offline.md

import re
from collections.abc import Mapping
from pathlib import Path
from typing import Annotated

import typer

from hearsay.cli.exits import report_errors
from protocol.errors import BadInput
from protocol.host.bundled import DOCS

_NOT_LISTED = ("decisions/", "developers/")
_NUM_PAGES = 5
_NUM_PAGES_BELOW_SETTING = 3


def docs(
    context: typer.Context,
    word: Annotated[
        str,
        typer.Argument(
            metavar="WORD",
            help="A page, such as tutorial or rules/radio.md; a setting, such as graph.kind or "
            "learning_rate; or words to search for.",
        ),
    ] = "",
) -> None:
    """Print a page of the manual, explain a setting, or search the manual.

    Pages are printed as Markdown. Without a word, the command lists them.

    Example: hearsay docs learning_rate
    """
    with report_errors():
        files = {file.relative_to(DOCS).with_suffix("").as_posix(): file for file in DOCS.rglob("*.md")}
        listed = {name: file for name, file in sorted(files.items()) if not name.startswith(_NOT_LISTED)}
        query = " ".join([word, *context.args]).strip()
        name = re.sub(r"^(docs/|\.\./)|(\.md)?(#.*)?$", "", query)
        if name in files:
            typer.echo(files[name].read_text(encoding="utf-8"), nl=False)
        elif query:
            typer.echo(_look_up(query, name, listed))
        else:
            width = max(map(len, listed), default=0)
            for one, file in listed.items():
                typer.echo(f"{one:{width}}  {_title(file)}")
            typer.echo(
                "\n`hearsay docs WORD` prints a page, explains a setting, or searches the manual.\n"
                f"The files are in {DOCS}"
            )


def _look_up(query: str, name: str, pages: Mapping[str, Path]) -> str:
    """Return the help on the settings that a query names, and the best pages; raises BadInput for none."""
    from hearsay.cli.docs.search import search
    from hearsay.cli.docs.settings import explain_settings
    from protocol.experiment.files.fields import all_fields
    from protocol.experiment.files.suggestions import closest, settings_called

    parts = []
    is_link = query.startswith(("docs/", "../")) or ".md" in query
    if not is_link:
        if keys := settings_called(query.replace(" ", "_")):
            parts.append(explain_settings(keys))
            pages = {page: file for page, file in pages.items() if page != "settings"}
        if hits := search(query, pages, _NUM_PAGES_BELOW_SETTING if keys else _NUM_PAGES):
            parts.append("\n".join(["In the manual:", *map(str, hits)]))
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
