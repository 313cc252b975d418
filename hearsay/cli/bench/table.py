"""Tables that `hearsay bench latency` prints: rounds and stages, then limits and costs."""

from collections import Counter
from collections.abc import Callable, Sequence
from functools import partial
from math import isnan
from statistics import median

from rich.console import Console
from rich.markup import escape
from rich.table import Table

from coordinator.results.summary.table_parts import left_table
from coordinator.results.summary.traffic_tables import traffic_tables
from hearsay.cli.bench.latency import PICTURE, Bench
from hearsay.cli.bench.record import BenchRecord, CaseRecord, middle, over_limit, over_local
from hearsay.cli.bench.rounds import shown_stages
from hearsay.terminal.wide_tables import fitted
from protocol.wire.messages.from_device import Way

LIMITS = {"baseline": "baseline_wall_s", "zmq": "zmq_wall_s", "gloo": "gloo_wall_s", "copy": "copy_wall_s"}
CASE_COLUMNS = ("devices", "params", "transport", "radio")
LOCK_MARK = "*"
WIDTH = 200
"""Columns of output that goes to no terminal."""


def print_bench(record: BenchRecord, made: Bench, console: Console) -> None:
    """Draw and print a record with at least one case, and name the files that were written."""
    from hearsay.cli.bench.figure import draw  # loads matplotlib: only after the measurement

    draw(record, made.folder / PICTURE)
    console.width = max(console.width, 0 if console.is_terminal else WIDTH)
    for table in bench_tables(record):
        console.print(*fitted(table, console.width, num_keys=len(CASE_COLUMNS)))
    lines = [heading(record), f"figure: {made.folder / PICTURE}", f"data: {made.record_file}"]
    if made.interrupt.count:
        num_done = sum(len(case.measurements) for case in record.cases)
        num_runs = len(made.request.cases) * made.request.repeats
        lines.append(f"interrupted: {num_done} of {num_runs} runs were finished and are kept")
    console.print("\n".join(lines), soft_wrap=True, highlight=False, markup=False)


def bench_tables(record: BenchRecord) -> list[Table]:
    """Return the tables of a record; numbers are medians over repeats, and traffic is that of the last."""
    tables = [_rounds_table(record), _costs_table(record)]
    for case in record.cases:
        if traffic := case.measurements[-1].real_traffic:
            tables += traffic_tables(traffic, f": {', '.join(_name(case))}; last repeat")
    return tables


def heading(record: BenchRecord) -> str:
    """Return lines on the machine and the method, and reasons not to trust the record."""
    where = record.environment
    lines = [
        f"{where.machine}, {where.memory_bytes / 2**30:.1f} GiB; {where.versions}",
        f"torch threads {where.torch_threads}; load before the measurement {where.load_before:.1f} on "
        f"{where.num_cores} cores; start-up including the import of torch "
        f"{_or_dash(record.cold_startup_wall_s, '.1f')} s",
        f"{record.rounds} rounds per run after {record.warmup_rounds} warm-up rounds that are not counted "
        f"(sockets connect, buffers are allocated); repeats of each case: {record.repeats}",
        *record.warnings,
    ]
    if record.file:
        lines.append(
            f"{record.file} has no baseline, since no minimal program does its work; "
            f"train is the part of a round without communication"
        )
    if any(case.bound_by_interpreter_lock for case in record.cases):
        lines.append(f"{LOCK_MARK} all devices take turns in one process")
    return "\n".join(lines)


def _rounds_table(record: BenchRecord) -> Table:
    table = _table("wall-clock time of a round (ms), and medians of its stages")
    stages = shown_stages(record.cases)
    for name in ("p50", "p95", "p99", "spread", *stages, "large payloads"):
        table.add_column(name, justify="right")
    for case in record.cases:
        table.add_row(
            *_name(case),
            _ms(middle(case, lambda m: m.all_devices.round.p50)),
            _ms(middle(case, lambda m: m.all_devices.round.p95)),
            _ms(middle(case, lambda m: m.all_devices.round.p99)),
            f"+{case.spread:.0%}" if len(case.measurements) > 1 else "-",
            *(_ms(median(m.all_devices.stages[stage].p50 for m in case.measurements)) for stage in stages),
            _ways(case),
        )
    table.caption = "spread: how much longer the median round of the slowest repeat is than of the fastest"
    return table


def _costs_table(record: BenchRecord) -> Table:
    ratios: dict[str, Callable[[CaseRecord], float | None]] = {}
    notes = []
    if any(case.case.launcher == "compose" for case in record.cases):
        ratios["local"] = partial(over_local, record)
        notes.append("vs local: the median round in containers divided by that of the local run")
    if not record.file:
        ratios |= {name: partial(over_limit, record, limit=limit) for name, limit in LIMITS.items()}
        notes.append(
            "vs: the median round divided by that of the baseline, and by a raw exchange of the same bytes "
            "over ZeroMQ, over gloo, and as a copy in memory"
        )
    table = _table(
        "median round relative to its lower limits, and resource use" if ratios else "resource use"
    )
    columns = (
        *(f"vs\n{name}" for name in ratios),
        "start-up\n(s)",
        "sent\n(MB/s)",
        "device\nmemory\n(MB)",
        "coord.\nmemory\n(MB)",
    )
    for name in (*columns, "device\nCPU\n(ms)", "coord.\nCPU\n(ms)", "round\ntrip\n(ms)"):
        table.add_column(name, justify="right")
    for case in record.cases:
        table.add_row(
            *_name(case),
            *(_or_dash(ratio(case), ".2f") for ratio in ratios.values()),
            f"{middle(case, lambda m: m.startup_wall_s):.2f}",
            f"{middle(case, lambda m: m.sent_bytes_per_s) / 1e6:.1f}",
            _or_dash(middle(case, lambda m: m.device_pss_bytes) / 1e6, ".1f"),
            _or_dash(middle(case, lambda m: m.coordinator_pss_bytes) / 1e6, ".1f"),
            _ms(middle(case, lambda m: m.device_cpu_s)),
            _ms(middle(case, lambda m: m.coordinator_cpu_s)),
            _ms(middle(case, lambda m: m.round_trip_wall_s)),
        )
    table.caption = "; ".join(
        [*notes, "memory is PSS, CPU time is per round, and round trips are between hosts"]
    )
    return table


def _table(title: str) -> Table:
    table = left_table(title=title)
    for name in CASE_COLUMNS:
        table.add_column(name, justify="right" if name == "devices" else "left")
    return table


def _name(case: CaseRecord) -> Sequence[str]:
    mark = LOCK_MARK if case.bound_by_interpreter_lock else ""
    return (str(case.case.devices), escape(case.case.params), f"{case.case.way}{mark}", case.case.radio)


def _ways(case: CaseRecord) -> str:
    """Return the ways of large payloads, each with its share if there are several."""
    ways = sum((Counter(m.large_payload_bytes) for m in case.measurements), Counter[Way]())
    if len(ways) < 2:
        return next(iter(ways), "-")
    return "\n".join(f"{part / ways.total():.0%} {way}" for way, part in ways.most_common())


def _ms(wall_s: float) -> str:
    if isnan(wall_s):
        return "-"
    return f"{1e3 * wall_s:.3g}" if wall_s < 0.1 else f"{1e3 * wall_s:.0f}"


def _or_dash(value: float | None, form: str) -> str:
    return "-" if value is None or isnan(value) else format(value, form)
