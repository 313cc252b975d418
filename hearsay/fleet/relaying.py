"""Runs a relay by itself, for sites that cannot dial each other."""

from pathlib import Path
from time import sleep
from urllib.parse import urlsplit

from coordinator.control.interrupt import Interrupt
from coordinator.control.relay import running_relay
from coordinator.launch.invited import listening_address
from protocol.host.network.addresses import tcp_url
from protocol.host.network.invitations import RelayKey, parse_address
from protocol.host.notes import note
from protocol.host.system import raise_descriptor_limit
from protocol.metrics import Sample, serving_metrics

LOOK_WALL_S = 0.1
COUNTS = {"bytes": "Bytes forwarded.", "links": "Links connected.", "refused": "Connections refused."}


def serve_relay(file: Path, listen: str, keepalive_wall_s: int, metrics: str) -> None:
    """Relay until a signal comes; the arguments are those of `hearsay relay`. Raises BadInput."""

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
        note(f"relaying at {tcp_url(host, port)} for sites that connect to {key.url}; Ctrl-C stops it")
        while not interrupt.count:
            sleep(LOOK_WALL_S)
    note("relayed {bytes:,} bytes on {links} connections, and refused {refused}".format_map(running.counts))
