"""What a benchmark needs to measure runs in its own process, as `hearsay bench latency` does."""

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import typer
from rich.console import Console

from coordinator.control.interrupt import Interrupt
from hearsay.bench.cases import Request
from hearsay.bench.containers import require_containers
from hearsay.bench.latency import Bench, measure_all
from hearsay.bench.measure import run_folder
from hearsay.bench.record import BenchRecord
from hearsay.bench.table import WIDTH, bench_tables, heading
from hearsay.cli.exits import report_errors
from protocol.errors import EXIT_SIGNAL, Interrupted


@contextmanager
def measuring() -> Iterator[tuple[Path, Interrupt]]:
    """Yield a temporary folder and the interrupt. Errors and signals give the exit codes of `hearsay`."""
    try:
        with report_errors(), run_folder(None) as folder, Interrupt.caught() as interrupt:
            try:
                yield folder, interrupt
            except Interrupted:
                sys.exit(EXIT_SIGNAL + interrupt.number)
    except typer.Exit as ended:
        sys.exit(ended.exit_code)


def latency(request: Request, folder: Path, interrupt: Interrupt) -> BenchRecord:
    """Measure all cases of a request and print their tables; raises BadInput, Interrupted or RunError."""
    require_containers(request, interrupt)
    record = measure_all(Bench(request, folder, interrupt), lambda _: None)
    if interrupt.count:
        raise Interrupted
    Console(width=WIDTH).print(*bench_tables(record), sep="\n")
    print(heading(record))
    return record
