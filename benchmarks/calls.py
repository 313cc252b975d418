"""Calls of Python and C functions in a round of a device: `python -m benchmarks.calls`.

Eight devices train the model with 100k parameters of `hearsay bench latency`; counts are means over devices
and rounds. As in cProfile, resuming a generator is a call; operators, numpy's ufuncs and types written in C
are none. Threads beside that of the round work by the clock, so their count grows on a slow machine. So does
that of the round, by up to a tenth, since it looks after the coordinator by the clock. With `--beside`, the
bytes of frames are compared, too, and the functions whose calls have grown most are listed.
"""

import argparse
import json
import os
from collections import Counter
from dataclasses import dataclass
from pathlib import Path
from statistics import fmean

from benchmarks.support import call_counter
from benchmarks.support.checkouts import (
    THIS_CHECKOUT,
    add_beside,
    finished_run,
    in_turns,
    parse_checkout,
    reports_after_warm_up,
)
from benchmarks.support.goals import Count, Goal, Result, judge
from benchmarks.support.measuring import measuring
from benchmarks.support.runs import TREE
from coordinator.control.interrupt import Interrupt
from hearsay.bench.cases import WARMUP_ROUNDS, Case, settings
from protocol.errors import RunError
from protocol.experiment.files.custom_options import Table

DEVICES = 8
CASES: dict[str, Table] = {"ideal": {"radio": {"kind": "ideal"}}, "digital": {}, "tree": TREE}
"""Sections in which a case differs from gossip over the digital radio."""
GOALS = {"digital": 1400}
"""Most calls in a round, by case."""
COLUMNS = ("all", "Python", "of these own", "C", "other threads")
CALLS_TOLERANCE = 1.03
BYTES_TOLERANCE = 1.001
NUM_GROWN = 12


@dataclass(frozen=True)
class Calls:
    """The calls of one function in a round; file: empty for C; in_round: by the thread of the round."""

    file: str
    name: str
    in_round: bool
    count: float


@dataclass(frozen=True)
class Round:
    """The mean round of a device that runs the code of a checkout."""

    checkout: Path
    calls: list[Calls]
    bytes_sent: float

    @property
    def by_function(self) -> Counter[str]:
        """The calls by the thread of the round, under names that are the same in all checkouts."""
        counts = Counter[str]()
        for one in self.calls:
            if one.in_round:
                counts[f"{one.name}  {_short(one.file, self.checkout)}"] += one.count  # type: ignore[assignment]
        return counts

    @property
    def num_calls(self) -> float:
        """The number of all calls by the thread of the round."""
        return sum(one.count for one in self.calls if one.in_round)


def main() -> None:
    """Count the calls of each case, and print them; exit with 1 if one misses its goal, or has regressed."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.calls", description=__doc__)
    parser.add_argument(
        "--checkout", type=parse_checkout, default=THIS_CHECKOUT, help="sources to run (default: these)"
    )
    add_beside(parser, "each case")
    parser.add_argument("--case", choices=tuple(CASES), help="(default: all)")
    parser.add_argument("--rounds", type=int, default=20, help="after the warm-up (default: %(default)s)")
    parser.add_argument("--top", type=int, default=0, metavar="N", help="list the N most called functions")
    parser.add_argument("--repeats", type=int, help="the lowest count is taken (default: 1, with --beside 3)")
    args = parser.parse_args()
    if args.repeats is None:
        args.repeats = 3 if args.beside else 1
    if min(args.rounds, args.repeats) < 1:
        parser.error("--rounds and --repeats must be 1 or more")
    results: list[Result] = []
    with measuring() as (_, interrupt):
        print(f"calls in a round of a device, {DEVICES} devices, 100k")
        print(" " * 8, *(f"{column:>14}" for column in COLUMNS))
        for case in [args.case] if args.case else CASES:
            results += measure_case(case, args, interrupt)
    judge(results)


def measure_case(case: str, args: argparse.Namespace, interrupt: Interrupt) -> list[Result]:
    """Print the counts of each run of a case, and return its goal and its comparisons."""
    checkouts = [args.checkout, args.beside] if args.beside else [args.checkout]
    runs: list[list[Round]] = [[] for _ in checkouts]
    for number, checkout in in_turns(list(enumerate(checkouts)), args.repeats):
        counted = count_round(checkout, case_settings(case, DEVICES), args.rounds, interrupt)
        runs[number].append(counted)
        sums = totals(counted.calls, checkout)
        print(f"{case:8}", *(f"{total:14,.0f}" for total in sums), f" {checkout}", flush=True)
        for function, count in counted.by_function.most_common(args.top):
            print(f"{count:23.1f}  {function}")
    own, *others = (min(some, key=lambda one: one.num_calls) for some in runs)  # load only adds calls
    name = f"calls in a round, {case}"
    results: list[Result] = [Goal(name, own.num_calls, GOALS[case])] if case in GOALS else []
    for other in others:
        for function, count in (own.by_function - other.by_function).most_common(NUM_GROWN):
            print(f"{count:+23.1f}  {function}")
        results.append(Count(name, own.num_calls, other.num_calls, CALLS_TOLERANCE))
        results.append(Count(f"bytes in a round, {case}", own.bytes_sent, other.bytes_sent, BYTES_TOLERANCE))
    return results


def case_settings(case: str, devices: int) -> Table:
    """Return the settings of a case, with any number of rounds."""
    return settings(Case(devices=devices, params="100k", transport="zmq", radio="digital"), 1) | CASES[case]


def count_round(checkout: Path, table: Table, rounds: int, interrupt: Interrupt) -> Round:
    """Run an experiment with the code of a checkout; raises Interrupted or RunError."""
    # The backward pass of one more round ends the count.
    table = table | {"rounds": WARMUP_ROUNDS + rounds + 1}
    options = json.dumps([WARMUP_ROUNDS, rounds])
    with finished_run(checkout, table, interrupt, probe=call_counter, options=options) as folder:
        devices = [json.loads(counts.read_bytes()) for counts in folder.glob("*.json")]
        reports = reports_after_warm_up(folder)
    if len(devices) != table["devices"]:
        raise RunError(f"{len(devices)} of {table['devices']} devices had a backward pass in every round")
    counts = Counter[tuple[str, str, bool]]()
    for rows in devices:
        for row in rows:
            counts[row["file"], row["name"], row["in_round"]] += row["count"]
    calls = [Calls(*key, count / (rounds * len(devices))) for key, count in counts.items()]
    return Round(checkout, calls, fmean(report["bytes_sent"] for report in reports))


def totals(calls: list[Calls], checkout: Path) -> tuple[float, ...]:
    """Return the sums of COLUMNS; all but the last are those of the round's thread."""
    in_round = [one for one in calls if one.in_round]
    own = tuple(f"{checkout / package}{os.sep}" for package in ("node", "protocol"))
    groups = (
        in_round,
        [one for one in in_round if one.file],
        [one for one in in_round if one.file.startswith(own)],
        [one for one in in_round if not one.file],
        [one for one in calls if not one.in_round],
    )
    return tuple(sum(one.count for one in group) for group in groups)


def _short(file: str, checkout: Path) -> str:
    return file.rpartition(f"site-packages{os.sep}")[2].removeprefix(f"{checkout}{os.sep}")


if __name__ == "__main__":
    main()
