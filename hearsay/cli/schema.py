"""`hearsay schema`: prints the JSON Schema of the experiment file."""

import typer

from hearsay.cli.exits import report_errors


def schema() -> None:
    """Print the JSON Schema of the experiment file.

    Editors can use it to complete and check settings.

    Example: hearsay schema
    """
    from protocol.experiment.files.toml_file import schema as json_schema

    with report_errors():
        typer.echo(json_schema())
