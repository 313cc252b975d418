"""`hearsay relay`: connects the sites that cannot dial each other, also without the coordinator."""

from pathlib import Path
from time import sleep
from typing import Annotated
from urllib.parse import urlsplit

import typer

from hearsay.cli.exits import report_errors
from hearsay.cli.join import Keepalive
from hearsay.cli.options import Metrics
from protocol.host.network.addresses import tcp_url

LOOK_WALL_S = 0.1
COUNTS = {"bytes": "Bytes forwarded.", "links": "Links connected.", "refused": "Connections refused."}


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
        from coordinator.control.interrupt import Interrupt
        from coordinator.control.relay import running_relay
        from coordinator.launch.invited import listening_address
        from protocol.host.network.invitations import RelayKey, parse_address
        from protocol.host.system import raise_descriptor_limit
        from protocol.metrics import Sample, serving_metrics

        def samples() -> list[Sample]:
            totals: list[Sample] = [
                (f"relay_{k}_total", text, {}, running.counts[k]) for k, text in COUNTS.items()
            ]
            return [("healthy", "1 while the relay runs.", {}, 1), *totals]

        key = RelayKey.read(file)
        host, port = listening_address(key.url)
        if listen:
            parts = urlsplit(parse_address(listen, "--listen"))
            host, port = parts.hostname or "", parts.port or 0
        raise_descriptor_limit()
        with (
            Interrupt.caught() as interrupt,
            running_relay(host, port, bytes.fromhex(key.secret), keepalive_wall_s) as running,
            serving_metrics(metrics, samples),
        ):
            typer.echo(
                f"hearsay: relaying at {tcp_url(host, port)} for sites that connect to {key.url}; Ctrl-C "
                "stops it",
                err=True,
            )
            while not interrupt.count:
                sleep(LOOK_WALL_S)
        counts = running.counts
        typer.echo(
            f"hearsay: relayed {counts['bytes']:,} bytes on {counts['links']} connections, and refused "
            f"{counts['refused']}",
            err=True,
        )
