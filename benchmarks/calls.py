"""Calls of Python and C functions in a round of a device: `python -m benchmarks.calls`.

Eight devices train the model with 100k parameters of `hearsay bench latency`; counts are means over devices
and rounds. As in cProfile, resuming a generator is a call; operators, numpy's ufuncs and types written in C
are none. Threads beside that of the round work by the clock, so their count grows on a slow machine. So does
that of the round, by up to a tenth, since it looks after the coordinator by the clock.
"""

import argparse
import json
import os
from collections import Counter
from dataclasses import dataclass
from pathlib import Path

from benchmarks import call_counter
from benchmarks.checkouts import THIS_CHECKOUT, add_beside, finished_run, parse_checkout
from benchmarks.goals import Goal, judge
from benchmarks.measuring import measuring
from benchmarks.runs import TREE
from coordinator.control.interrupt import Interrupt
from hearsay.cli.bench.cases import WARMUP_ROUNDS, Case, settings
from protocol.errors import RunError
from protocol.experiment.files.custom_options import Table

DEVICES = 8
CASES: dict[str, Table] = {"ideal": {"radio": {"kind": "ideal"}}, "digital": {}, "tree": TREE}
"""Sections in which a case differs from gossip over the digital radio."""
GOALS = {"digital": 1400}
"""Most calls in a round, by case."""
COLUMNS = ("all", "Python", "of these own", "C", "other threads")


@dataclass(frozen=True)
class Calls:
    """The calls of one function in a round; file: empty for C; in_round: by the thread of the round."""

    file: str
    name: str
    in_round: bool
    count: float


def main() -> None:
    """Count the calls of each case, and print them; exit with 1 if a case misses its goal."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.calls", description=__doc__)
    parser.add_argument(
        "--checkout", type=parse_checkout, default=THIS_CHECKOUT, help="sources to run (default: these)"
    )
    add_beside(parser, "each case")
    parser.add_argument("--case", choices=tuple(CASES), help="(default: all)")
    parser.add_argument("--rounds", type=int, default=20, help="after the warm-up (default: %(default)s)")
    parser.add_argument("--top", type=int, default=0, metavar="N", help="list the N most called functions")
    args = parser.parse_args()
    if args.rounds < 1:
        parser.error("--rounds must be 1 or more")
    checkouts = [args.checkout, args.beside] if args.beside else [args.checkout]
    goals = []
    with measuring() as (_, interrupt):
        print(f"calls in a round of a device, {DEVICES} devices, 100k")
        print(" " * 8, *(f"{column:>14}" for column in COLUMNS))
        for case in [args.case] if args.case else CASES:
            for checkout in checkouts:
                calls = count_calls(checkout, case_settings(case, DEVICES), args.rounds, interrupt)
                sums = totals(calls, checkout)
                print(f"{case:8}", *(f"{total:14,.0f}" for total in sums), f" {checkout}", flush=True)
                for one in [one for one in calls if one.in_round][: args.top]:
                    print(f"{one.count:23.1f}  {one.name}  {_short(one.file, checkout)}")
                if case in GOALS and checkout is args.checkout:
                    goals.append(Goal(f"calls in a round, {case}", sums[0], GOALS[case]))
    judge(goals)


def case_settings(case: str, devices: int) -> Table:
    """Return the settings of a case, with any number of rounds."""
    return settings(Case(devices=devices, params="100k", transport="zmq", radio="digital"), 1) | CASES[case]


def count_calls(checkout: Path, table: Table, rounds: int, interrupt: Interrupt) -> list[Calls]:
    """Run an experiment with the code of a checkout; return the most frequent calls first.

    Raises Interrupted or RunError.
    """
    # The backward pass of one more round ends the count.
    table = table | {"rounds": WARMUP_ROUNDS + rounds + 1}
    options = json.dumps([WARMUP_ROUNDS, rounds])
    with finished_run(checkout, table, interrupt, probe=call_counter, options=options) as folder:
        devices = [json.loads(counts.read_bytes()) for counts in folder.glob("*.json")]
    if len(devices) != table["devices"]:
        raise RunError(f"{len(devices)} of {table['devices']} devices had a backward pass in every round")
    counts = Counter[tuple[str, str, bool]]()
    for rows in devices:
        for row in rows:
            counts[row["file"], row["name"], row["in_round"]] += row["count"]
    return [Calls(*key, count / (rounds * len(devices))) for key, count in counts.most_common()]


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
