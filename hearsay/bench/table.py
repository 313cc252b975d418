"""Tables that `hearsay bench latency --details` prints: rounds and stages, then limits and costs."""

import shlex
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
from hearsay.bench.record import BenchRecord, CaseRecord, middle, over_limit, over_local
from hearsay.bench.rounds import shown_stages
from hearsay.terminal.wide_tables import fitted
from protocol.wire.messages.from_device import Way

LIMITS = {"baseline": "baseline_wall_s", "zmq": "zmq_wall_s", "gloo": "gloo_wall_s", "copy": "copy_wall_s"}
CASE_COLUMNS = ("devices", "params", "transport", "radio")
LOCK_MARK = "*"
LOCK_NOTE = f"{LOCK_MARK} all devices take turns in one process"
WIDTH = 200
"""Columns of output that goes to no terminal."""


def print_details(record: BenchRecord, console: Console) -> None:
    """Print all tables of a record, and the lines on its machine and method."""
    usual_width = console.width
    console.width = max(usual_width, 0 if console.is_terminal else WIDTH)
    for table in bench_tables(record):
        console.print(*fitted(table, console.width, num_keys=len(CASE_COLUMNS)))
    console.print(heading(record), soft_wrap=True, highlight=False, markup=False)
    console.width = usual_width


def bench_tables(record: BenchRecord) -> list[Table]:
    """Return the tables of a record; numbers are medians over repeats, and traffic is that of the last."""
    tables = [_without_empty_columns(table) for table in (_rounds_table(record), _costs_table(record))]
    for case in record.cases:
        if traffic := case.measurements[-1].real_traffic:
            tables += traffic_tables(traffic, f": {', '.join(_name(case))}; last repeat")
    return tables


def heading(record: BenchRecord) -> str:
    """Return lines on the machine and the method, and reasons not to trust the record."""
    where = record.environment
    cold_s = record.cold_startup_wall_s
    startup = "" if cold_s is None else f"; start-up including the import of torch {cold_s:.1f} s"
    lines = [
        f"{where.machine}, {where.memory_bytes / 2**30:.1f} GiB; {where.versions}",
        f"torch threads {where.torch_threads}; load before the measurement {where.load_before:.1f} on "
        f"{where.num_cores} cores{startup}",
        f"{record.rounds} rounds per run after {record.warmup_rounds} warm-up rounds that are not counted "
        f"(sockets connect, buffers are allocated); repeats of each case: {record.repeats}",
        *record.warnings,
    ]
    if not record.is_built_in:
        lines.append(
            f"{shlex.join(record.command) or record.file} has no baseline, since no minimal program does "
            f"its work; train is the part of a round without communication"
        )
    if any(case.bound_by_interpreter_lock for case in record.cases):
        lines.append(LOCK_NOTE)
    return "\n".join(lines)


def _rounds_table(record: BenchRecord) -> Table:
    table = _table("wall-clock time of a round (ms), and medians of its stages")
    stages = shown_stages(record.cases)
    for name in ("p50", "p95", "p99", "spread", *stages, "large payloads"):
        table.add_column(name, justify="right")
    for case in record.cases:
        table.add_row(
            *_name(case),
            milliseconds(middle(case, lambda m: m.all_devices.round.p50)),
            milliseconds(middle(case, lambda m: m.all_devices.round.p95)),
            milliseconds(middle(case, lambda m: m.all_devices.round.p99)),
            f"+{case.spread:.0%}" if len(case.measurements) > 1 else "-",
            *(
                milliseconds(median(m.all_devices.stages[stage].p50 for m in case.measurements))
                for stage in stages
            ),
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
    if record.is_built_in:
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
            *(or_dash(ratio(case), ".2f") for ratio in ratios.values()),
            f"{middle(case, lambda m: m.startup_wall_s):.2f}",
            f"{middle(case, lambda m: m.sent_bytes_per_s) / 1e6:.1f}",
            or_dash(middle(case, lambda m: m.device_pss_bytes) / 1e6, ".1f"),
            or_dash(middle(case, lambda m: m.coordinator_pss_bytes) / 1e6, ".1f"),
            milliseconds(middle(case, lambda m: m.device_cpu_s)),
            milliseconds(middle(case, lambda m: m.coordinator_cpu_s)),
            milliseconds(middle(case, lambda m: m.round_trip_wall_s)),
        )
    table.caption = "; ".join(
        [*notes, "memory is PSS, CPU time is per round, and round trips are between hosts"]
    )
    return table


def _without_empty_columns(table: Table) -> Table:
    table.columns = [column for column in table.columns if set(column.cells) != {"-"}]
    return table


def _table(title: str) -> Table:
    table = left_table(title=title)
    for name in CASE_COLUMNS:
        table.add_column(name, justify="right" if name == "devices" else "left")
    return table


def _name(case: CaseRecord) -> Sequence[str]:
    mark = LOCK_MARK if case.bound_by_interpreter_lock else ""
    params = escape(f"{case.case.params} {case.case.method}".strip())
    return (str(case.case.devices), params, f"{case.labelled.way}{mark}", case.case.radio)


def _ways(case: CaseRecord) -> str:
    """Return the ways of large payloads, each with its share if there are several."""
    ways = sum((Counter(m.large_payload_bytes) for m in case.measurements), Counter[Way]())
    if len(ways) < 2:
        return next(iter(ways), "-")
    return "\n".join(f"{part / ways.total():.0%} {way}" for way, part in ways.most_common())


def milliseconds(wall_s: float) -> str:
    """Format seconds as milliseconds, with at least three digits; NaN is a dash."""
    if isnan(wall_s):
        return "-"
    return f"{1e3 * wall_s:.3g}" if wall_s < 0.1 else f"{1e3 * wall_s:.0f}"


def or_dash(value: float | None, form: str) -> str:
    """Format a number; None and NaN are a dash."""
    return "-" if value is None or isnan(value) else format(value, form)
