"""Median round of gossip against the baseline program: `python -m benchmarks.rounds`.

The cases are those of `hearsay bench latency` that have a goal. All use keys. With `--beside`, both
checkouts share each run of the baseline.
"""

import argparse
from dataclasses import replace
from pathlib import Path
from statistics import median

from benchmarks.support.checkouts import (
    THIS_CHECKOUT,
    add_beside,
    check_repeats,
    finished_run,
    in_turns,
    reports_after_warm_up,
)
from benchmarks.support.goals import Goal, Result, TimeRatio, judge
from benchmarks.support.measuring import latency, measuring
from coordinator.control.interrupt import Interrupt
from hearsay.bench.cases import WARMUP_ROUNDS, Case, Request, settings
from hearsay.bench.latency import measure_limits
from hearsay.bench.record import BenchRecord, over_limit
from hearsay.bench.request import Options, parse_request

GOALS = {
    ("100k", "zmq", "ideal"): 1.5,
    ("100k", "zmq", "digital"): 1.8,
    ("1.6M", "zmq", "ideal"): 0.8,
    ("1.6M", "zmq", "digital"): 1.0,
    ("1.6M", "tcp", "ideal"): 2.2,
    ("1.6M", "tcp", "digital"): 2.5,
}
"""Largest ratio of the median round to that of the baseline, by model size, transport and radio."""
WAYS = {"zmq": "shared memory", "tcp": "TCP with keys"}


def main() -> None:
    """Measure every case and print its ratio; exit with 1 if one misses its goal, or has regressed."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.rounds", description=__doc__)
    parser.add_argument("--devices", default="8,16", help="devices on the ring (default: %(default)s)")
    parser.add_argument("--params", default="100k,1.6M", choices=("100k", "1.6M", "100k,1.6M"), help="sizes")
    parser.add_argument("--rounds", default="50", help="rounds per run (default: %(default)s)")
    parser.add_argument("--repeats", default="5", help="interleaved repeats (default: %(default)s)")
    add_beside(parser, "each case")
    args = parser.parse_args()
    with measuring() as (folder, interrupt):
        options = Options(args.devices, args.params, "zmq,tcp", "ideal,digital", args.rounds, args.repeats)
        request = with_goals(parse_request(options))
        check_repeats(parser, request.repeats, args.beside)
        results: list[Result] = []
        if args.beside:
            for case in request.cases:
                results += compare(case, request, args.beside, interrupt)
        else:
            results += goals_of(latency(request, folder, interrupt))
    judge(results)


def compare(case: Case, request: Request, other: Path, interrupt: Interrupt) -> tuple[Goal, TimeRatio]:
    """Print the ratios of two checkouts to the baseline; return this one's goal, and their comparison."""
    checkouts = [THIS_CHECKOUT, other]
    baselines_s: list[float] = []
    rounds_s: list[list[float]] = [[], []]
    for number in in_turns([0, None, 1], request.repeats):  # the baseline runs between the two
        if number is None:
            limits = measure_limits(case.size, rounds=request.rounds, repeat=0, interrupt=interrupt)
            baselines_s.append(limits.baseline_wall_s)
        else:
            rounds_s[number].append(median_round_s(checkouts[number], case, request.rounds, interrupt))
    print(f"{case}: the baseline takes {1000 * median(baselines_s):.1f} ms")
    medians = []
    for checkout, own_s in zip(checkouts, rounds_s, strict=True):
        ratios = [round_s / baseline_s for round_s, baseline_s in zip(own_s, baselines_s, strict=True)]
        medians.append(median(ratios))
        print(f"  {median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f}): {checkout}", flush=True)
    over_other = [this_s / other_s for this_s, other_s in zip(*rounds_s, strict=True)]
    name = f"median round, {WAYS[case.transport]}, {case.size}, {case.radio}"
    return _goal(case, medians[0]), TimeRatio(name, over_other)


def median_round_s(checkout: Path, case: Case, rounds: int, interrupt: Interrupt) -> float:
    """Run a case with the code of a checkout; return its median round after the warm-up."""
    with finished_run(checkout, settings(case, WARMUP_ROUNDS + rounds), interrupt) as folder:
        return median(float(report["wall_s"]) for report in reports_after_warm_up(folder))


def with_goals(request: Request) -> Request:
    """Return a request without the cases that have no goal."""
    kept = {case: wanted for case, wanted in request.experiments.items() if _key(case) in GOALS}
    return replace(request, experiments=kept)


def goals_of(record: BenchRecord) -> list[Goal]:
    """Return the goal of each case of a complete record."""
    goals = []
    for measured in record.cases:
        case, ratio = measured.case, over_limit(record, measured, "baseline_wall_s")
        assert ratio is not None
        goals.append(_goal(case, ratio))
    return goals


def _goal(case: Case, ratio: float) -> Goal:
    name = f"{WAYS[case.transport]} over the baseline, {case.size}, {case.radio}"
    return Goal(name, ratio, GOALS[_key(case)])


def _key(case: Case) -> tuple[str, str, str]:
    return case.params, case.transport, case.radio


if __name__ == "__main__":
    main()
