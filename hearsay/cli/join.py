"""`hearsay join`: runs the device of an invitation in the foreground."""

import signal
from pathlib import Path
from typing import Annotated

import typer

from hearsay.cli.exits import report_errors
from hearsay.cli.options import (
    Advertise,
    Coordinator,
    DevicePort,
    Keepalive,
    Metrics,
    SiteFolder,
    SitePolicyFile,
)
from protocol.errors import EXIT_SIGNAL, BadInput


def join(
    invitation: Annotated[
        Path,
        typer.Argument(metavar="INVITATION", help="This site's invitation, written by `hearsay invite`."),
    ],
    coordinator: Coordinator = "",
    port: DevicePort = 0,
    advertise: Advertise = "",
    folder: SiteFolder = None,
    wait_wall_s: Annotated[
        float | None,
        typer.Option(
            metavar="S",
            min=0,
            help="Seconds to wait for the coordinator (default: no limit) or, without one, for the other "
            "sites (default: runtime.join_wall_s).",
        ),
    ] = None,
    keepalive_wall_s: Keepalive = 0,
    metrics: Metrics = "",
    site_policy: SitePolicyFile = None,
    dry_run: Annotated[
        bool, typer.Option("--dry-run", help="Print what the experiment would disclose, and do not join.")
    ] = False,
    write_policy: Annotated[
        Path | None,
        typer.Option(metavar="FILE", help="With --dry-run: write a site policy that fits the experiment."),
    ] = None,
) -> None:
    """Join a run as one site, with the data in the current folder.

    Waits for the coordinator, then runs the invited device in the foreground. See `hearsay docs fleet`.

    Example: hearsay join device-0.invitation --folder site
    """
    with report_errors(result_on_stdout=False):
        from hearsay.fleet.joining import SiteOptions, Terminated, join_run, preview_run

        site = SiteOptions(
            invitation, coordinator, port, advertise, folder, site_policy, keepalive_wall_s, metrics
        )
        if write_policy and not dry_run:
            raise BadInput(f"--write-policy {write_policy}: needs --dry-run; add it")
        if dry_run:
            preview_run(site, wait_wall_s, write_policy)
        try:
            join_run(site, wait_wall_s)
        except KeyboardInterrupt as stop:
            number = signal.SIGTERM if isinstance(stop, Terminated) else signal.SIGINT
            raise typer.Exit(EXIT_SIGNAL + number) from None
