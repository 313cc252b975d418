"""`hearsay relay`: connects the sites that cannot dial each other, also without the coordinator."""

from pathlib import Path
from typing import Annotated

import typer

from hearsay.cli.exits import report_errors
from hearsay.cli.options import Keepalive, Metrics


def relay(
    file: Annotated[
        Path,
        typer.Argument(metavar="FILE", help="The relay.key written by `hearsay invite --relay HOST:PORT`."),
    ],
    listen: Annotated[
        str,
        typer.Option(
            metavar="HOST:PORT", help="Address to listen on (default: the port in FILE, on all interfaces)."
        ),
    ] = "",
    keepalive_wall_s: Keepalive = 0,
    metrics: Metrics = "",
) -> None:
    """Relay encrypted traffic between sites that cannot connect directly.

    Serves sites behind NAT or a firewall until Ctrl-C, independently of the coordinator. See
    `hearsay docs networks`.

    Example: hearsay relay relay.key
    """
    with report_errors(result_on_stdout=False):
        from hearsay.fleet.relaying import serve_relay

        serve_relay(file, listen, keepalive_wall_s, metrics)
