"""`hearsay sweep`: runs an experiment for every combination of some values."""

from pathlib import Path
from typing import Annotated

import typer

from hearsay.cli.exits import EXIT_SIGNAL, report_errors
from hearsay.cli.options import AsJson, File, Overrides
from hearsay.cli.script_command import command_after_dashes
from protocol.errors import EXIT_FAILED


def sweep(
    context: typer.Context,
    file: File,
    axes: Annotated[
        list[str],
        typer.Argument(
            metavar="KEY=VALUES",
            help="A setting and its values: a range FIRST:LAST:STEP that includes both ends (STEP is 1 by "
            "default for integers), or a list, as in `method=dpsgd,fedavg` or "
            "`model.hidden=[16],[32,32]`. Results are averaged over `seed`.",
            show_default=False,
        ),
    ],
    overrides: Overrides = None,
    jobs: Annotated[
        str,
        typer.Option(
            metavar="NUMBER",
            help="Number of runs in parallel. This changes wall-clock times, but no results. Use 1 if "
            "runtime.clock is paced or wall.",
        ),
    ] = "1",
    out: Annotated[
        Path | None,
        typer.Option(
            metavar="DIR",
            help="Output folder (default: runs/sweep-NAME-TIME). That of an earlier sweep resumes or "
            "extends it: finished points are kept unless their experiment, files or data have changed.",
        ),
    ] = None,
    as_json: AsJson = False,
    target: Annotated[
        str | None,
        typer.Option(
            metavar="SCORE",
            help="Also report the rounds, bytes, simulated time and energy until the mean score first "
            "reaches SCORE, for conditions in which all seeds reach it. With the --out of a finished "
            "sweep, nothing is run again.",
            show_default=False,
        ),
    ] = None,
) -> None:
    """Run a grid of settings, and average the results over seeds.

    Prints means with 95 % confidence intervals (Student's t), and writes sweep.json, sweep.png and a run
    folder for each point. All points, at most 10,000, are validated first. If a point fails, the others
    continue and the exit code is 1. Ctrl-C stops the active runs and shows the finished points. For your own
    training script, append `-- python train.py`.

    Example: hearsay sweep experiment.toml radio.tx_power_dbm=0:20:5 seed=1:5 --jobs 2
    """
    with report_errors(result_on_stdout=as_json):
        from coordinator.control.interrupt import Interrupt
        from coordinator.launch.scripts.user_script import UserScript
        from hearsay.sweeps.analysis.target import parse_target
        from hearsay.sweeps.points.axes import parse_axes
        from hearsay.sweeps.points.grid import lay_out_grid
        from hearsay.sweeps.points.record import with_former_axes
        from hearsay.sweeps.progress import SweepView
        from hearsay.sweeps.sweep import parse_jobs
        from hearsay.sweeps.sweep import sweep as sweep_grid
        from hearsay.sweeps.table import print_results
        from hearsay.terminal.console import open_console

        command = command_after_dashes(context)
        script = None if command is None else UserScript.of(command)
        num_jobs, grid = parse_jobs(jobs), lay_out_grid(file, overrides or (), parse_axes(axes), script)
        score = parse_target(target)
        view = SweepView(open_console(stderr=True), f"sweep of {grid.name}", len(grid.points))
        with Interrupt.caught() as interrupt, view:
            swept = sweep_grid(grid, out, jobs=num_jobs, view=view, interrupt=interrupt, target=score)
        if as_json:
            typer.echo(
                with_former_axes(swept.record, [axis.key for axis in parse_axes(axes)]).model_dump_json()
            )
        print_results(swept, open_console(stderr=as_json))
        if interrupt.count:
            raise typer.Exit(EXIT_SIGNAL + interrupt.number)
        if swept.record.failed:
            raise typer.Exit(EXIT_FAILED)
