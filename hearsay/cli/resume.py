"""`hearsay resume`: continues an interrupted run, or extends a finished one."""

from typing import Annotated

import typer

from hearsay.cli.exits import interruptible, report_errors
from hearsay.cli.options import AsJson, Figure, Live, Metrics, Port, RunFolder
from hearsay.cli.usage import command_after_dashes


def resume(
    folder: RunFolder,
    rounds: Annotated[
        int | None,
        typer.Option(
            metavar="N",
            help="Continue the run and its baselines to N rounds in total, even if it has finished.",
        ),
    ] = None,
    figure: Figure = True,
    as_json: AsJson = False,
    live: Live = False,
    port: Port = None,
    metrics: Metrics = "",
    context: typer.Context = None,  # type: ignore[assignment]  # typer does not recognise an optional one
) -> None:
    """Resume an interrupted run, or extend a finished one.

    If only the coordinator died, a new one reconnects to the running devices. Otherwise the run continues
    from the latest checkpoint that all devices have. On CPUs, it normally ends as if never interrupted; see
    `hearsay docs failures`. A run of `hearsay launch` needs its command after `--`, and continues from the
    newest epoch or model that the scripts have stored.

    Example: hearsay resume runs/first --rounds 60
    """
    from hearsay.running.foreground import Foreground
    from hearsay.running.resuming import resume_run

    with report_errors(result_on_stdout=as_json), interruptible() as interrupt:
        command = None if context is None else command_after_dashes(context)
        resume_run(Foreground(interrupt, as_json, figure, live, port, metrics), folder, rounds, command)
