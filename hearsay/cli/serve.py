"""`hearsay serve`: shows a run, a sweep or a folder of runs as a page in the browser."""

import gc
from contextlib import suppress
from pathlib import Path
from time import time_ns
from typing import Annotated

import typer

from hearsay.cli.exits import report_errors
from hearsay.cli.options import Port
from protocol.errors import BadInput
from protocol.host.garbage import freeze_objects
from protocol.host.network.addresses import MAX_PORT


def serve(
    folder: Annotated[
        Path,
        typer.Argument(
            metavar="DIR", help="A run, a sweep, or a folder with runs up to five levels below it."
        ),
    ],
    port: Port = None,
    host: Annotated[
        str,
        typer.Option(
            metavar="ADDRESS",
            help="Address to listen on. Every address requires the random token in the printed URL.",
        ),
    ] = "127.0.0.1",
    attached: Annotated[
        bool,
        typer.Option(
            "--attached",
            help="For scripts that start runs: the dashboard opens on the next new run, and the server exits "
            "when standard input is closed.",
        ),
    ] = False,
) -> None:
    """Serve the dashboard for running and finished runs.

    Prints its address, and serves until Ctrl-C. It only reads, and waits for new runs. Connections
    are not encrypted, so use an SSH tunnel across networks. See `hearsay docs dashboard`.

    Example: hearsay serve runs
    """
    with suppress(KeyboardInterrupt), report_errors(result_on_stdout=False):
        from hearsay.dashboard.assets import chart_library
        from hearsay.dashboard.serving.address import listen

        began_ns = time_ns()
        if not (attached or folder.is_dir() or (folder.parent.is_dir() and not folder.exists())):
            raise BadInput(f"{folder}: no such folder; name a run, a sweep or a folder of runs, such as runs")
        if port is not None and not 0 <= port <= MAX_PORT:
            raise BadInput(f"--port {port}: must be >= 0 and <= {MAX_PORT}")
        if not host:
            raise BadInput("--host: is empty; name an address, such as 0.0.0.0 for all of this machine")
        chart_library()  # without it the page would stay empty
        with listen(host, port) as address:
            if attached:  # a run waits for this line
                typer.echo(f"live dashboard: {address.url}")
            gc.disable()  # modules stay to the end
            from hearsay.dashboard.catalogue import Catalogue
            from hearsay.dashboard.serving.server import serve

            freeze_objects()
            gc.enable()
            catalogue = Catalogue(folder, live_since_ns=began_ns if attached else None)
            if not attached:
                catalogue.search()
                waits = "" if catalogue.folders else ", which has no run yet"
                typer.echo(f"dashboard of {folder}{waits}, until Ctrl-C: {address.url}")
            serve(catalogue, address, attached=attached)
