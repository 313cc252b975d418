"""CPU time of the exchanges in the run that `hearsay init` writes: `python -m benchmarks.exchange`.

That run has two bits per parameter, and fading. An exchange lasts from encoding to mixing. Times are those
of a device's main thread, as means over the devices and the rounds after the warm-up. With `--beside`, both
checkouts run the file that the other one writes.
"""

import argparse
import json
import tomllib
from pathlib import Path
from statistics import fmean
from typing import NamedTuple

from benchmarks.support import exchange_timer
from benchmarks.support.checkouts import (
    THIS_CHECKOUT,
    add_beside,
    check_repeats,
    finished_run,
    in_turns,
    run_command,
)
from benchmarks.support.goals import TimeRatio, judge
from benchmarks.support.measuring import measuring
from coordinator.control.interrupt import Interrupt
from hearsay.bench.cases import WARMUP_ROUNDS
from protocol.errors import RunError
from protocol.experiment.files.custom_options import Table


class Times(NamedTuple):
    """CPU seconds of a device in one round."""

    exchange_s: float
    round_s: float


def main() -> None:
    """Measure each checkout and print its times; exit with 1 if this one is slower beyond the noise."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.exchange", description=__doc__)
    add_beside(parser, "the exchanges")
    parser.add_argument("--repeats", type=int, default=5, help="interleaved repeats (default: %(default)s)")
    args = parser.parse_args()
    check_repeats(parser, args.repeats, args.beside)
    checkouts = [THIS_CHECKOUT, args.beside] if args.beside else [THIS_CHECKOUT]
    exchanges_s: list[list[float]] = [[] for _ in checkouts]
    with measuring() as (folder, interrupt):
        run_command(checkouts[-1], ["init", str(folder)], interrupt)
        table = tomllib.loads((folder / "experiment.toml").read_text(encoding="utf-8"))
        for number, checkout in in_turns(list(enumerate(checkouts)), args.repeats):
            times = time_exchanges(checkout, table, interrupt)
            exchanges_s[number].append(times.exchange_s)
            share = times.exchange_s / times.round_s
            print(
                f"{1000 * times.exchange_s:6.2f} ms, {share:.0%} of a round's CPU time: {checkout}",
                flush=True,
            )
    if args.beside:
        ratios = [this_s / other_s for this_s, other_s in zip(*exchanges_s, strict=True)]
        judge([TimeRatio("CPU time of an exchange", ratios)])


def time_exchanges(checkout: Path, table: Table, interrupt: Interrupt) -> Times:
    """Run an experiment with the code of a checkout; raises Interrupted or RunError."""
    with finished_run(
        checkout, table, interrupt, probe=exchange_timer, options=str(table["rounds"])
    ) as folder:
        devices = [json.loads(spans.read_bytes()) for spans in folder.glob("*.json")]
    if len(devices) != table["devices"]:
        raise RunError(f"{len(devices)} of {table['devices']} devices gossiped in every round")
    exchanges_s = []
    rounds_s = []
    for spans in devices:
        for number in range(WARMUP_ROUNDS, len(spans)):
            start_s, end_s = spans[number]
            exchanges_s.append(end_s - start_s)
            rounds_s.append(end_s - spans[number - 1][1])
    return Times(fmean(exchanges_s), fmean(rounds_s))


if __name__ == "__main__":
    main()
