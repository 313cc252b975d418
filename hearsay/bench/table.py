"""Tables that `hearsay bench latency --details` prints: rounds and stages, then limits and costs."""

import shlex
from collections import Counter
from collections.abc import Container, Sequence
from math import isnan
from statistics import median
from typing import TypeAlias

from rich.console import Console
from rich.table import Table

from coordinator.results.summary.table_parts import add_columns_, left_table
from coordinator.results.summary.traffic_tables import traffic_tables
from hearsay.bench.cases import Case
from hearsay.bench.record import BenchRecord, CaseRecord, middle, over_limit, over_local, shown_stages
from hearsay.terminal.wide_tables import fitted
from protocol.wire.messages.from_device import Way

Row: TypeAlias = dict[str, str]
"""The cells of a row by their headers."""
LIMITS = ("baseline", "zmq", "gloo", "copy")
TEXT_COLUMNS = ("params", "transport", "radio")
LOCK_MARK = "*"
LOCK_NOTE = f"{LOCK_MARK} all devices take turns in one process"
WIDTH = 200
"""Columns of output that goes to no terminal."""


def print_details(record: BenchRecord, console: Console) -> None:
    """Print all tables of a record, and the lines on its machine and method."""
    usual_width = console.width
    console.width = max(usual_width, 0 if console.is_terminal else WIDTH)
    for table in bench_tables(record):
        console.print(*fitted(table, console.width, num_keys=len(_name(record.cases[0]))))
    console.print(heading(record), soft_wrap=True, highlight=False, markup=False)
    console.width = usual_width


def bench_tables(record: BenchRecord) -> list[Table]:
    """Return the tables of a record; numbers are medians over repeats, and traffic is that of the last."""
    tables = [_rounds_table(record), _costs_table(record)]
    for case in record.cases:
        if traffic := case.measurements[-1].real_traffic:
            tables += traffic_tables(traffic, f": {', '.join(_name(case).values())}; last repeat")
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
    table = left_table(
        title="wall-clock time of a round (ms), and medians of its stages",
        caption="spread: how much longer the median round of the slowest repeat is than of the fastest",
    )
    stages = shown_stages(record.cases)
    return filled(table, [_name(case) | _round_cells(case, stages) for case in record.cases], TEXT_COLUMNS)


def _round_cells(case: CaseRecord, stages: Sequence[str]) -> Row:
    times = [measurement.all_devices for measurement in case.measurements]
    return {
        "p50": milliseconds(median(one.round.p50 for one in times)),
        "p95": milliseconds(median(one.round.p95 for one in times)),
        "p99": milliseconds(median(one.round.p99 for one in times)),
        "spread": f"+{case.spread:.0%}" if len(times) > 1 else "-",
        **{stage: milliseconds(median(one.stages[stage].p50 for one in times)) for stage in stages},
        "large payloads": _ways(case),
    }


def _costs_table(record: BenchRecord) -> Table:
    notes = []
    if any(case.case.launcher == "compose" for case in record.cases):
        notes.append("vs local: the median round in containers divided by that of the local run")
    if record.is_built_in:
        notes.append(
            "vs: the median round divided by that of the baseline, and by a raw exchange of the same bytes "
            "over ZeroMQ, over gloo, and as a copy in memory"
        )
    table = left_table(
        title="median round relative to its lower limits, and resource use" if notes else "resource use",
        caption="; ".join([*notes, "memory is PSS, CPU time is per round, round trips are between hosts"]),
    )
    return filled(table, [_name(case) | _cost_cells(record, case) for case in record.cases], TEXT_COLUMNS)


def _cost_cells(record: BenchRecord, case: CaseRecord) -> Row:
    return {
        "vs\nlocal": or_dash(over_local(record, case), ".2f"),
        **{f"vs\n{name}": or_dash(over_limit(record, case, f"{name}_wall_s"), ".2f") for name in LIMITS},
        "start-up\n(s)": f"{middle(case, lambda m: m.startup_wall_s):.2f}",
        "sent\n(MB/s)": f"{middle(case, lambda m: m.sent_bytes_per_s) / 1e6:.1f}",
        "device\nmemory\n(MB)": or_dash(middle(case, lambda m: m.device_pss_bytes) / 1e6, ".1f"),
        "coord.\nmemory\n(MB)": or_dash(middle(case, lambda m: m.coordinator_pss_bytes) / 1e6, ".1f"),
        "device\nCPU\n(ms)": milliseconds(middle(case, lambda m: m.device_cpu_s)),
        "coord.\nCPU\n(ms)": milliseconds(middle(case, lambda m: m.coordinator_cpu_s)),
        "round\ntrip\n(ms)": milliseconds(middle(case, lambda m: m.round_trip_wall_s)),
    }


def filled(table: Table, rows: Sequence[Row], left: Container[str]) -> Table:
    """Return a table with rows, without the columns that have no value; left: the columns of text."""
    add_columns_(table, {name: [row[name] for row in rows] for name in rows[0]}, left=left)
    return table


def case_cells(case: Case, path: str) -> Row:
    """Return the cells that name a case, with the path that its parameters took."""
    params = f"{case.params} {case.variation}".strip()
    return {"devices": str(case.devices), "params": params, "transport": path, "radio": case.radio}


def _name(case: CaseRecord) -> Row:
    return case_cells(case.case, case.labelled.way + LOCK_MARK * case.bound_by_interpreter_lock)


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
