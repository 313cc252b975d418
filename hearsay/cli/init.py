"""`hearsay init`: writes a commented experiment that runs, and overwrites nothing."""

from pathlib import Path
from typing import Annotated

import typer

from hearsay.cli.exits import report_errors
from hearsay.scaffold.examples import DEFAULT, NOTEBOOK, NOTEBOOK_FILE, examples
from protocol.errors import BadInput


def init(
    folder: Annotated[
        Path, typer.Argument(metavar="DIR", help="Folder in which to write experiment.toml.")
    ] = Path(),
    example: Annotated[
        str,
        typer.Option(
            metavar="NAME",
            help=f"Bundled example to copy, with its data and custom components: {', '.join(examples())} "
            f"(default: {DEFAULT}). `{NOTEBOOK}` writes only {NOTEBOOK_FILE.name}, a whole study in Python.",
        ),
    ] = "",
    data: Annotated[
        Path | None,
        typer.Option(
            metavar="FILE",
            help="A table, such as a CSV file, or a folder of images or of LEAF; it is checked, not copied. "
            "Simulated devices share it. With `{device}` in the name, each site has its own.",
        ),
    ] = None,
    label: Annotated[str, typer.Option(metavar="COLUMN", help="With --data: the column to predict.")] = "",
    dictionary: Annotated[
        Path | None,
        typer.Option(
            metavar="FILE",
            help="With --data: a data dictionary, which declares the columns; sites then send no statistics.",
        ),
    ] = None,
    draft_dictionary: Annotated[
        Path | None,
        typer.Option(
            metavar="TABLE",
            help="With --data: draft dictionary.json from this table or public sample, and use it.",
        ),
    ] = None,
    overrides: Annotated[
        list[str] | None,
        typer.Option(
            "--set",
            metavar="KEY=VALUE",
            help="With --data: a further setting, as in devices=3 or task.kind=regression. Repeatable.",
        ),
    ] = None,
) -> None:
    """Create an experiment file from an example or for your own table.

    Writes experiment.toml with short comments, and never overwrites a file. With --data it
    chooses a model, its training, validation and exact averaging. These choices give way to your own
    settings, also in later commands.

    Example: hearsay init study --data measurements.csv --label species
    """
    with report_errors(result_on_stdout=False):
        from hearsay.scaffold.project import project_for_data, project_from_example

        if data and example:
            raise BadInput("--example: cannot be combined with --data; leave out one of them")
        if label and not data:
            raise BadInput("--label: needs a table; add --data FILE")
        if overrides and not data:
            raise BadInput("--set: needs a table; add --data FILE, or give the setting to `hearsay run`")
        if dictionary and draft_dictionary:
            raise BadInput("--dictionary: cannot be combined with --draft-dictionary; leave out one of them")
        if (dictionary or draft_dictionary) and not data:
            raise BadInput(f"--{'draft-' * (not dictionary)}dictionary: needs a table; add --data FILE")
        if folder.suffix in (".toml", NOTEBOOK_FILE.suffix) and not folder.is_dir():
            raise BadInput(f"{folder}: init takes the folder in which it writes its files; name a folder")
        if data:
            lines = project_for_data(folder, data, label, overrides or (), dictionary, draft_dictionary)
        else:
            lines = project_from_example(folder, example)
        for line in lines:
            typer.echo(line)
