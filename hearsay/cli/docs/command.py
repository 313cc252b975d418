"""`hearsay docs`: prints a page of the manual, which comes with every installation."""
# See docs/decisions/0150-the-manual-is-readable-offline.md

import re
from pathlib import Path
from typing import Annotated

import typer

from hearsay.cli.exits import report_errors
from protocol.errors import BadInput, nearest
from protocol.host.bundled import DOCS

_NOT_LISTED = ("decisions/", "developers/")


def docs(
    page: Annotated[
        str,
        typer.Argument(
            metavar="PAGE", help="Name of a page, or the target of a link, such as rules/radio.md."
        ),
    ] = "",
) -> None:
    """Print a page of the manual as Markdown, or list the pages and their folder.

    Example: hearsay docs tutorial
    """
    with report_errors():
        files = {file.relative_to(DOCS).with_suffix("").as_posix(): file for file in DOCS.rglob("*.md")}
        name = re.sub(r"^(docs/|\.\./)|(\.md)?(#.*)?$", "", page)
        if name in files:
            typer.echo(files[name].read_text(encoding="utf-8"), nl=False)
            return
        listed = sorted(one for one in files if not one.startswith(_NOT_LISTED))
        if page:
            raise BadInput(f"{page}: no such page of the manual; {nearest(name, listed)}")
        width = max(map(len, listed), default=0)
        for one in listed:
            typer.echo(f"{one:{width}}  {_title(files[one])}")
        typer.echo(f"\n`hearsay docs PAGE` prints a page. The files are in {DOCS}")


def _title(file: Path) -> str:
    heading = re.search("^# (.+)", file.read_text(encoding="utf-8"), re.MULTILINE)
    return heading[1] if heading else ""
