"""`hearsay report`: makes summary and picture of a run, or its page, from what is in its folder."""

from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Annotated

import typer

from hearsay.cli.exits import report_errors
from hearsay.cli.options import AsJson, Figure
from protocol.errors import BadInput


def report(
    folders: Annotated[
        list[Path],
        typer.Argument(
            metavar="DIR...",
            help="A run folder; or the site folders of a run without a coordinator, or their parent. With "
            "--html also a sweep or a folder of runs.",
        ),
    ],
    figure: Figure = True,
    as_json: AsJson = False,
    html: Annotated[
        Path | None,
        typer.Option(metavar="FILE", help="Write only the dashboard, as one HTML file that opens offline."),
    ] = None,
    out: Annotated[
        Path | None,
        typer.Option(
            metavar="RUN",
            help="Run folder into which sites are merged (default: `merged` next to the first site folder).",
        ),
    ] = None,
) -> None:
    """Summarise a run, merge site folders, or save the dashboard as a file.

    Writes summary.json and report.png from whatever the run folder holds, even for a running or failed run,
    and reports on stderr what is missing.

    Site folders are first merged into an ordinary run folder. Repeat the command when more arrive; it
    replaces only its own files, and runs no code from the folders.

    Example: hearsay report runs/first --html first.html
    """
    with report_errors(result_on_stdout=as_json):
        if html is not None and as_json:
            raise BadInput("--html writes the dashboard, and --json prints a summary; use one of them")
        from coordinator.results.sites.merge import MERGED, merge_sites, merged_run
        from coordinator.results.sites.reader import sites_in

        merges = len(folders) > 1 or out is not None or bool(sites_in(folders[0]))
        if html is not None:
            from hearsay.dashboard.html_file import write_html

            with TemporaryDirectory() as scratch:
                write_html(merged_run(folders, out or Path(scratch, MERGED)) if merges else folders[0], html)
            typer.echo(f"dashboard: {html}")
            return
        from coordinator.results.outcome import report
        from coordinator.results.summary.table import print_summary
        from hearsay.terminal.console import open_console

        summary = report(merge_sites(folders, out) if merges else folders[0], draws=figure)
        if as_json:
            typer.echo(summary.model_dump_json())
        print_summary(summary, open_console(stderr=as_json))
        if reasons := summary.all_invalid_reasons():
            typer.echo(f"hearsay: the results are not valid: {reasons}", err=True)
