"""`hearsay link`: simulates the links that its options ask for, and prints and draws the results."""

import json
import sys
from pathlib import Path

from coordinator.control.interrupt import Interrupt
from hearsay.link_curves.options import LinkOptions, set_up
from hearsay.link_curves.sweep import CurvePoints, Sweep, measure_sweep
from hearsay.link_curves.table import curve_columns, link_table, sweep_table
from hearsay.terminal.console import open_console
from hearsay.terminal.delayed_progress import DelayedProgress
from hearsay.terminal.wide_tables import fitted
from protocol.errors import EXIT_SIGNAL, BadInput, Interrupted


def simulate_links(options: LinkOptions, plot: Path | None, *, as_json: bool) -> int:
    """Simulate one link or a sweep, and return the exit code; raises BadInput."""
    sweep = set_up(options)
    if plot is not None:
        if not sweep.swept:
            raise BadInput(f"--plot {plot}: needs a sweep; add --sweep, as in snr-db=-5:30:1")
        from hearsay.link_curves.waterfall import draw, refuse_unwritable  # loads matplotlib

        refuse_unwritable(plot)
    progress = DelayedProgress(open_console(stderr=True), "sending packets", sweep.num_packets)
    with Interrupt.caught() as interrupt:

        def tick(num_packets: int) -> None:
            progress.advance(num_packets)
            if interrupt.count:
                raise Interrupted

        try:
            with progress:
                measured = measure_sweep(sweep, tick=tick)
        except Interrupted:
            sys.stderr.write("hearsay: interrupted; nothing was written\n")
            return EXIT_SIGNAL + interrupt.number
        if plot is not None:
            draw(sweep, measured, plot)
    _print(sweep, measured, plot, as_json=as_json)
    return 0


def _print(sweep: Sweep, measured: CurvePoints, plot: Path | None, *, as_json: bool) -> None:
    console = open_console()
    if as_json:
        points = [point.model_dump() for curve in measured for point in curve]
        result = {"swept": sweep.swept, "sweep": points} if sweep.swept else points[0]
        sys.stdout.write(json.dumps(result) + "\n")
    elif sweep.swept:
        console.width = max(console.width, 0 if console.is_terminal else 160)
        console.print(
            *fitted(sweep_table(sweep, measured), console.width, num_keys=len(curve_columns(sweep)) + 1)
        )
        if plot is not None:
            console.print(f"figure: {plot}", soft_wrap=True, highlight=False)
    else:
        console.print(link_table(measured[0][0]))
