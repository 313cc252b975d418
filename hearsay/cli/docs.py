"""`hearsay docs`: prints a page of the manual, explains a setting, or searches the manual."""
# See docs/decisions/project.md#the-offline-manual

from typing import Annotated

import typer

from hearsay.cli.exits import report_errors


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
    markdown: Annotated[
        bool, typer.Option("--markdown", help="Print the Markdown source of the page.")
    ] = False,
) -> None:
    """Print a page of the manual, explain a setting, or search the manual.

    Without a word, the command lists the pages by purpose.

    Example: hearsay docs learning_rate
    """
    with report_errors():
        from hearsay.manual.lookup import look_up

        typer.echo(look_up(" ".join([word, *context.args]).strip(), markdown=markdown), nl=not markdown)
