"""`hearsay doctor`: checks whether a run would start on this machine."""

from pathlib import Path
from typing import Annotated

import typer

from hearsay.cli.exits import interruptible, report_errors
from hearsay.cli.options import AsJson, Overrides
from hearsay.doctor.launchers import Launcher
from protocol.errors import EXIT_FAILED, BadInput


def doctor(
    file: Annotated[
        Path | None,
        typer.Argument(
            metavar="FILE",
            help="Experiment file (TOML; default: the quickstart).",
            show_default=False,
        ),
    ] = None,
    overrides: Overrides = None,
    out: Annotated[
        Path | None, typer.Option(metavar="DIR", help="Run folder to check (default: a new one in runs).")
    ] = None,
    launcher: Annotated[
        Launcher,
        typer.Option(
            help="Launcher to check. For slurm, ray and kubernetes, the check is instead whether the "
            "cluster responds and can hold all devices."
        ),
    ] = "local",
    as_json: AsJson = False,
    gpus: Annotated[
        bool,
        typer.Option(
            "--gpus",
            help="Test the GPUs instead, without FILE: print all versions, and train for six rounds on the "
            "CPU, on each GPU, twice with a CNN, and over NCCL between all GPUs. The exit code is 1 without "
            "a GPU, or if a run fails, does not repeat, or differs from the CPU's parameters by over 0.0001.",
        ),
    ] = False,
) -> None:
    """Check whether this machine can run an experiment.

    Checks packages, data, memory, cores, limits, ports, disk, GPUs and Docker, and runs one trial round with
    two devices. It downloads nothing and leaves no files. Yellow and red checks name a remedy. Memory and
    disk estimates hold within a factor of two, and respect a container's limits. The exit code is 1 if a red
    check would stop the chosen launcher.

    Example: hearsay doctor experiment.toml --set devices=64
    """
    with report_errors():
        from hearsay.doctor.doctor import QUICKSTART, diagnosis_tables, examine, examine_gpus
        from hearsay.terminal.console import open_console
        from protocol.experiment.files.toml_file import load

        if gpus and (file or overrides or out or launcher != "local"):
            raise BadInput("--gpus: has its own experiment; leave out FILE, --set, --out and --launcher")
        experiment, console = load(file or QUICKSTART, overrides or ()), open_console(stderr=as_json)
        if experiment.has_script:
            raise BadInput("training.loop = script: the needs of a script are unknown; leave out FILE")
        with interruptible() as interrupt, console.status("checking this machine"):
            if gpus:
                diagnosis = examine_gpus(interrupt)
            else:
                is_open = experiment.origins.leaves_placement_open
                diagnosis = examine(experiment, out, interrupt, launcher, is_placement_open=is_open)
        if as_json:
            typer.echo(diagnosis.model_dump_json())
        else:
            console.width = max(console.width, 0 if console.is_terminal else 160)
            console.print(*diagnosis_tables(diagnosis), sep="\n")
        if not diagnosis.starts:
            raise typer.Exit(EXIT_FAILED)
