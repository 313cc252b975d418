"""`hearsay doctor`: checks whether a run would start on this machine."""

from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer
from rich.console import RenderableType
from rich.table import Table
from rich.text import Text

from hearsay.cli.exits import report_errors
from hearsay.cli.options import AsJson, Overrides
from hearsay.doctor.launchers import NAMES, Launcher
from protocol.errors import EXIT_FAILED, EXIT_SIGNAL

if TYPE_CHECKING:
    from hearsay.doctor.doctor import Diagnosis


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
        from coordinator.control.interrupt import Interrupt
        from hearsay.doctor.doctor import QUICKSTART, examine, examine_gpus, experiment_of
        from hearsay.sweeps.points.request import Request
        from hearsay.terminal.console import open_console
        from protocol.errors import BadInput, Interrupted

        if gpus and (file or overrides or out or launcher != "local"):
            raise BadInput("--gpus: has its own experiment; leave out FILE, --set, --out and --launcher")
        experiment, console = experiment_of(file, overrides or ()), open_console(stderr=as_json)
        if experiment.has_script:
            raise BadInput("training.loop = script: the needs of a script are unknown; leave out FILE")
        with console.status("checking this machine"), Interrupt.caught() as interrupt:
            try:
                if gpus:
                    diagnosis = examine_gpus(interrupt)
                else:
                    is_open = Request(file or QUICKSTART, overrides or []).leaves_placement_open
                    diagnosis = examine(experiment, out, interrupt, launcher, is_placement_open=is_open)
            except Interrupted as stopped:
                typer.echo("hearsay: interrupted", err=True)
                raise typer.Exit(EXIT_SIGNAL + interrupt.number) from stopped
        if as_json:
            typer.echo(diagnosis.model_dump_json())
        else:
            console.width = max(console.width, 0 if console.is_terminal else 160)
            console.print(*diagnosis_tables(diagnosis), sep="\n")
        if not diagnosis.starts:
            raise typer.Exit(EXIT_FAILED)


def diagnosis_tables(diagnosis: "Diagnosis") -> list[RenderableType]:
    """Return the table of launchers, how many devices fit, and the table of checks."""
    title = f"{diagnosis.experiment}, {diagnosis.devices} devices" if diagnosis.launchers else None
    checks = Table(title=title, title_justify="left")
    for name in ("check", "status", "result", "remedy"):
        checks.add_column(name, no_wrap=name in ("check", "status"), overflow="fold")
    for finding in diagnosis.findings:
        checks.add_row(
            finding.check, Text(finding.status, finding.status), Text(finding.found), Text(finding.remedy)
        )
    if not diagnosis.launchers:
        return [checks]
    launchers = Table(show_header=False, title="launchers", title_justify="left")
    for launcher, misses in diagnosis.launchers.items():
        word = Text(f"blocked by: {', '.join(misses)}", "red") if misses else Text("ready", "green")
        launchers.add_row(NAMES[launcher], word)
    if diagnosis.devices_fit is None:
        return [launchers, checks]
    where = "the cluster" if diagnosis.fits_by == "nodes" else "this machine"
    fit = f"up to {diagnosis.devices_fit} such devices fit on {where}, limited by {diagnosis.fits_by}"
    return [launchers, Text(fit), checks]
