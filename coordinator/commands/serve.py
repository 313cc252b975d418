"""`hearsay serve`: shows a run, a sweep or a folder of runs as a page in the browser."""

import gc
from contextlib import suppress
from pathlib import Path
from typing import Annotated

import typer

from coordinator.commands.exits import report_errors
from protocol.errors import BadInput
from protocol.host.addresses import MAX_PORT

Port = Annotated[
    int | None,
    typer.Option(metavar="N", help="Port of the page; 0: any (default: the first free one from 8750 on)."),
]


def serve(
    folder: Annotated[Path, typer.Argument(metavar="DIR", help="A run, a sweep or a folder of runs.")],
    port: Port = None,
    host: Annotated[
        str,
        typer.Option(metavar="ADDRESS", help="Address to listen on. Any but loopback gets a token."),
    ] = "127.0.0.1",
    attached: Annotated[
        bool,
        typer.Option("--attached", help="Wait for the first run in DIR, and end when standard input ends."),
    ] = False,
    allow_host: Annotated[
        list[str] | None,
        typer.Option(
            metavar="NAME",
            envvar="HEARSAY_ALLOW_HOST",
            help="Also answer requests for this host name, as a proxy such as JupyterHub passes them on.",
        ),
    ] = None,
) -> None:
    """Show runs as a page in the browser, while they go on or afterwards; Ctrl-C ends it."""
    with suppress(KeyboardInterrupt), report_errors(result_on_stdout=False):
        from coordinator.page.address import listen
        from coordinator.page.assets import chart_library

        if port is not None and not 0 <= port <= MAX_PORT:
            raise BadInput(f"--port {port}: must be >= 0 and <= {MAX_PORT}")
        if not host:
            raise BadInput("--host: is empty; name an address, such as 0.0.0.0 for all of this machine")
        chart_library()  # without it the page would stay empty
        with listen(host, port, allow_host or ()) as address:
            if attached:  # a run waits for this line
                typer.echo(f"live page: {address.url}")
            gc.disable()  # modules stay to the end
            from coordinator.page.catalogue import Catalogue
            from coordinator.page.server import serve

            gc.freeze()
            gc.enable()
            catalogue = Catalogue(folder)
            if not attached:
                catalogue.require_runs(folder)
                typer.echo(f"page of {folder}, until Ctrl-C: {address.url}")
            serve(catalogue, address, attached=attached)
