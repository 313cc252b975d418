"""`hearsay status`: shows whether a site or a coordinator is well."""

from pathlib import Path
from typing import Annotated

import typer

from hearsay.cli.exits import report_errors
from protocol.errors import EXIT_FAILED


def status(
    folder: Annotated[Path, typer.Argument(metavar="FOLDER", help="A site folder or a run folder.")],
    as_json: Annotated[bool, typer.Option("--json", help="Print one JSON object instead.")] = False,
) -> None:
    """Show the state of a site or coordinator, its neighbours, its model, its epsilon and its last error.

    The exit code is 0 if it is healthy, 1 if it is not, and 2 for any other folder. See
    `hearsay docs fleet`.

    Example: hearsay status site --json
    """
    with report_errors():
        from hearsay.fleet.folder_health import read_health
        from hearsay.fleet.health_text import describe_health

        health = read_health(folder)
        typer.echo(health.model_dump_json() if as_json else describe_health(health))
    if not health.healthy:
        raise typer.Exit(EXIT_FAILED)
