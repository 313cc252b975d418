"""Tables of the real traffic between hosts, for the summary of a run and for `hearsay bench latency`."""

from rich.table import Table

from coordinator.results.history.real_traffic import RealTraffic, slowest_first
from coordinator.results.summary.table_parts import left_table

MAX_ROWS = 24


def traffic_tables(traffic: RealTraffic, of_what: str = "") -> list[Table]:
    """Return the tables of links and of devices; of many, the slowest links and the busiest devices."""
    links, devices = list(traffic.links), list(traffic.devices)
    of_links = _table(
        f"links between hosts{of_what}",
        ("link", "route", "sent (MB)", "throughput (Mbit/s)", "round trip (ms)"),
        f"the slowest {MAX_ROWS} of {len(links):,}" if len(links) > MAX_ROWS else None,
    )
    for link in slowest_first(links)[:MAX_ROWS] if len(links) > MAX_ROWS else links:
        of_links.add_row(
            f"{link.sender} to {link.receiver}",
            link.route,
            _scaled(link.real_bytes, 1e-6),
            _scaled(link.throughput_bytes_per_s, 8e-6),
            _scaled(link.round_trip_wall_s, 1e3),
        )
    of_devices = _table(
        f"real traffic in MB, sent / received{of_what}",
        ("device", "all", "links", "control", "checkpoints, files"),
        f"the {MAX_ROWS} of {len(devices):,} that sent most" if len(devices) > MAX_ROWS else None,
    )
    if len(devices) > MAX_ROWS:
        devices = sorted(devices, key=lambda one: -one.real_bytes_sent)[:MAX_ROWS]
    for one in devices:
        pairs = (
            (one.real_bytes_sent, one.real_bytes_received),
            (one.link_bytes_sent, one.link_bytes_received),
            (one.control_bytes_sent, one.control_bytes_received),
            (one.file_bytes_sent, one.file_bytes_received),
        )
        of_devices.add_row(str(one.device), *(f"{_scaled(a, 1e-6)} / {_scaled(b, 1e-6)}" for a, b in pairs))
    return [of_links, of_devices]


def _table(title: str, columns: tuple[str, ...], caption: str | None) -> Table:
    table = left_table(title=title, caption=caption, min_width=60)
    for name in columns:
        table.add_column(name, justify="left" if name in ("link", "route") else "right")
    return table


def _scaled(value: float | None, factor: float) -> str:
    """Return a value in another unit, with at least three digits from 0.1 on."""
    if value is None:
        return "-"
    value *= factor
    return f"{value:,.{3 - sum(value >= limit for limit in (1, 10, 100))}f}" if value else "0"
