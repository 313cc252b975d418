"""`hearsay report`: makes summary and picture of a run, or its page, from what is in its folder."""

from pathlib import Path
from typing import Annotated

import typer

from coordinator.commands.exits import report_errors
from coordinator.commands.options import AsJson, Figure
from protocol.errors import BadInput


def report(
    folder: Annotated[
        Path, typer.Argument(metavar="DIR", help="Run folder; with --html also a sweep, or a folder of runs.")
    ],
    figure: Figure = True,
    as_json: AsJson = False,
    html: Annotated[
        Path | None,
        typer.Option(metavar="FILE", help="Write only the page, as one file that opens without a network."),
    ] = None,
) -> None:
    """Write summary and picture of a run that was interrupted, goes on, or lost its coordinator."""
    with report_errors(result_on_stdout=as_json):
        if html is not None:
            if as_json:
                raise BadInput("--html writes a page, and --json prints a summary; use one of them")
            from coordinator.page.html_file import write_html

            write_html(folder, html)
            typer.echo(f"page: {html}")
            return
        from coordinator.results.outcome import report
        from coordinator.results.summary_table import print_summary
        from coordinator.terminal.console import open_console

        summary = report(folder, draws=figure)
        if as_json:
            typer.echo(summary.model_dump_json())
        print_summary(summary, open_console(stderr=as_json))
