"""`hearsay approve`: accepts a model that a site has held back, or terms that it has refused."""

from pathlib import Path
from typing import Annotated

import typer

from hearsay.cli.exits import report_errors
from protocol.errors import BadInput


def approve(
    folder: Annotated[Path, typer.Argument(metavar="FOLDER", help="A site folder.")],
    run_id: Annotated[
        str,
        typer.Option("--run", metavar="ID", help="Approve the model of this run (default: the newest)."),
    ] = "",
    terms: Annotated[
        bool,
        typer.Option("--terms", help="Instead of a model, accept the terms of the last refused run."),
    ] = False,
) -> None:
    """Put a model that a site has held back into use, or accept weaker terms.

    A site holds a model back if its policy says so, or if the model is useless and the old one is not. It
    refuses a run with less protection than an earlier one had. See `hearsay docs site-policy`.

    Example: hearsay approve model
    """
    with report_errors():
        from hearsay.fleet.approval import approve_model, approve_terms

        if terms and run_id:
            raise BadInput(f"--run {run_id}: names a model, and --terms approves none; leave one out")
        typer.echo(approve_terms(folder) if terms else approve_model(folder, run_id))
