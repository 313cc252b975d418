"""A round with two bits over TCP against one with float32: `python -m benchmarks.rotation`.

Runs of the two alternate, so that a machine whose speed drifts affects both alike. Results are medians.
"""

import argparse
from statistics import median

from benchmarks.support.goals import Goal, judge
from benchmarks.support.runs import Case, environment, hearsay

LIMIT = 1.5


def main() -> None:
    """Measure and print the ratio; exit with 1 if it exceeds the limit."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.rotation", description=__doc__)
    parser.add_argument("--devices", type=int, default=8, help="devices on the ring (default: %(default)s)")
    parser.add_argument("--rounds", type=int, default=50, help="rounds per run (default: %(default)s)")
    parser.add_argument("--repeats", type=int, default=5, help="interleaved repeats (default: %(default)s)")
    args = parser.parse_args()
    case, ratios = Case(args.devices, "1.6M", args.rounds), []
    print(environment())
    for _ in range(args.repeats):
        full_s, two_s = (
            hearsay(case, "transport.shared_memory=false", f"codec.kind={kind}")["round_wall_s_p50"]
            for kind in ("float32", "rotated")
        )
        print(f"float32 {1e3 * full_s:.1f} ms, two bits {1e3 * two_s:.1f} ms")
        ratios.append(two_s / full_s)
    judge([Goal("round with two bits over one with float32, TCP, 1.6M", median(ratios), LIMIT)])


if __name__ == "__main__":
    main()
