"""`hearsay init`: writes a commented experiment that runs, and overwrites nothing."""

import os
import shlex
import tomllib
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Annotated

import typer

from hearsay.cli.exits import report_errors
from hearsay.scaffold.examples import (
    DEFAULT,
    NOTEBOOK,
    NOTEBOOK_FILE,
    README,
    SCRIPT_FILE,
    SCRIPTS,
    SITES,
    examples,
    read_example,
)
from protocol.errors import BadInput
from protocol.experiment.base.site_files import lacks_site_files
from protocol.host.notes import note

FILE = "experiment.toml"


def init(
    folder: Annotated[Path, typer.Argument(metavar="DIR", help=f"Folder in which to write {FILE}.")] = Path(),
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
        from hearsay.scaffold.comments import FOOT, SHORT_FOOT, commented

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
        if example == NOTEBOOK:
            _write_new(folder, {NOTEBOOK_FILE.name: NOTEBOOK_FILE.read_bytes()})
            _report_written(folder, [NOTEBOOK_FILE.name])
            typer.echo("next: open it in Jupyter or in your editor")
            return
        _refuse_existing(folder / FILE)  # before a table is read, which takes seconds
        if data:
            text = _for_table(data, label, overrides or (), folder, dictionary, draft_dictionary)
            files = dict[str, bytes]()
        else:
            text, files = read_example(example)
        commands = {SITES: "invite"} | dict.fromkeys(SCRIPTS, "launch")
        command = commands.get(example.removesuffix(".toml"), "run")
        if data and _lacks_tables(data, text):
            command = "invite"
        has_readme = README in files
        foot = SHORT_FOOT if command == "launch" or has_readme or (data and "[variants." in text) else FOOT
        files = {FILE: commented(text, foot).encode()} | files
        _write_new(folder, files)
        _report_written(folder, list(files))
        if has_readme:
            typer.echo(f"next: run the commands of {folder / README} in its folder")
            return
        script = ["--", "python", str(folder / SCRIPT_FILE)] if command == "launch" else []
        typer.echo(f"next: hearsay {command} {shlex.join([str(folder / FILE), *script])}")


def _for_table(
    data: Path, label: str, overrides: Sequence[str], folder: Path, declared: Path | None, sample: Path | None
) -> str:
    """Return the experiment for a user's data, and print what they hold; raises BadInput.

    declared: the data dictionary. sample: the table from which one is drafted into the folder.
    """
    from hearsay.scaffold import dictionary
    from hearsay.scaffold.table import table_experiment

    if sample:
        declared = folder / dictionary.FILE
        if os.path.lexists(declared):
            raise BadInput(f"{declared}: exists; use it with --dictionary, or name another folder")
        content, notes = dictionary.drafted(sample, label, overrides)
        _write_new(folder, {dictionary.FILE: content.encode()})
        typer.echo("\n".join([*notes, f"wrote {declared}", dictionary.request_to_read(declared)]))
    if declared:
        text, found = dictionary.declared_experiment(data, label, overrides, folder, declared, sample)
    else:
        text, found = table_experiment(data, label, overrides, folder)
    typer.echo(found)
    return text


def _lacks_tables(data: Path, experiment: str) -> bool:
    """Return whether some site of an experiment has its data on another host."""
    return lacks_site_files(data, tomllib.loads(experiment)["devices"])


def _report_written(folder: Path, names: Sequence[str]) -> None:
    """Print the new files, and a note if the name of their folder looks like that of a file."""
    typer.echo(f"wrote {', '.join(str(folder / name) for name in names)}")
    if folder.suffix in (".toml", NOTEBOOK_FILE.suffix):
        note(f"note: {folder} is a folder, since init takes the folder in which to write {names[0]}")


def _write_new(folder: Path, files: Mapping[str, bytes]) -> None:
    """Write all files or none; raises BadInput."""
    try:
        folder.mkdir(parents=True, exist_ok=True)
        with ExitStack() as undo:
            for name, content in files.items():
                _refuse_existing(folder / name)
                with (folder / name).open("xb") as file:
                    undo.callback((folder / name).unlink)
                    file.write(content)
            undo.pop_all()
    except OSError as error:
        raise BadInput(f"{folder}: cannot write there ({error.strerror}); name another folder") from error


def _refuse_existing(file: Path) -> None:
    if os.path.lexists(file):
        raise BadInput(f"{file}: exists, so nothing was written; name another folder: hearsay init DIR")
