"""Tables of the real traffic between hosts, for the summary of a run and for `hearsay bench latency`."""

from rich.table import Table

from coordinator.results.history.real_traffic import RealTraffic, slowest_first
from coordinator.results.summary.table_parts import add_columns_, left_table

MAX_ROWS = 24


def traffic_tables(traffic: RealTraffic, of_what: str = "") -> list[Table]:
    """Return the tables of links and of devices; of many, the slowest links and the busiest devices."""
    links, devices = list(traffic.links), list(traffic.devices)
    of_links = left_table(
        title=f"links between hosts{of_what}",
        caption=f"the slowest {MAX_ROWS} of {len(links):,}" if len(links) > MAX_ROWS else None,
        min_width=60,
    )
    if len(links) > MAX_ROWS:
        links = slowest_first(links)[:MAX_ROWS]
    columns: dict[str, list[str]] = {
        "link": [f"{link.sender} to {link.receiver}" for link in links],
        "route": [link.route for link in links],
        "sent (MB)": [_scaled(link.real_bytes, 1e-6) for link in links],
        "throughput (Mbit/s)": [_scaled(link.throughput_bytes_per_s, 8e-6) for link in links],
        "round trip (ms)": [_scaled(link.round_trip_wall_s, 1e3) for link in links],
    }
    add_columns_(of_links, columns, left=("link", "route"))
    of_devices = left_table(
        title=f"real traffic in MB, sent / received{of_what}",
        caption=f"the {MAX_ROWS} of {len(devices):,} that sent most" if len(devices) > MAX_ROWS else None,
        min_width=60,
    )
    for name in ("device", "all", "links", "control", "checkpoints, files"):
        of_devices.add_column(name, justify="right")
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


def _scaled(value: float | None, factor: float) -> str:
    """Return a value in another unit, with at least three digits from 0.1 on."""
    if value is None:
        return "-"
    value *= factor
    return f"{value:,.{3 - sum(value >= limit for limit in (1, 10, 100))}f}" if value else "0"
