"""Median round of gossip against the baseline program: `python -m benchmarks.rounds`.

The cases are those of `hearsay bench latency` that have a goal. All use keys.
"""

import argparse
from dataclasses import replace

from benchmarks.goals import Goal, judge
from benchmarks.measuring import latency, measuring
from hearsay.cli.bench.cases import Case, Options, Request, parse_request
from hearsay.cli.bench.record import BenchRecord, over_limit

GOALS = {
    ("100k", "zmq", "ideal"): 1.5,
    ("100k", "zmq", "digital"): 2.3,
    ("1.6M", "zmq", "ideal"): 0.8,
    ("1.6M", "zmq", "digital"): 1.1,
    ("1.6M", "tcp", "ideal"): 2.2,
    ("1.6M", "tcp", "digital"): 2.5,
}
"""Largest ratio of the median round to that of the baseline, by model size, transport and radio."""
WAYS = {"zmq": "shared memory", "tcp": "TCP with keys"}


def main() -> None:
    """Measure every case and print its ratio; exit with 1 if one misses its goal."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.rounds", description=__doc__)
    parser.add_argument("--devices", default="8,16", help="devices on the ring (default: %(default)s)")
    parser.add_argument("--params", default="100k,1.6M", choices=("100k", "1.6M", "100k,1.6M"), help="sizes")
    parser.add_argument("--rounds", default="50", help="rounds per run (default: %(default)s)")
    parser.add_argument("--repeats", default="5", help="interleaved repeats (default: %(default)s)")
    args = parser.parse_args()
    with measuring() as (folder, interrupt):
        options = Options(args.devices, args.params, "zmq,tcp", "ideal,digital", args.rounds, args.repeats)
        record = latency(with_goals(parse_request(options)), folder, interrupt)
    judge(goals_of(record))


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
        name = f"{WAYS[case.transport]} over the baseline, {case.size}, {case.radio}"
        goals.append(Goal(name, ratio, GOALS[_key(case)]))
    return goals


def _key(case: Case) -> tuple[str, str, str]:
    return case.params, case.transport, case.radio


if __name__ == "__main__":
    main()
