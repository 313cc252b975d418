"""Memory, copies and time of an exchange of a large model: `python -m benchmarks.large_models`.

Scripts train with plain SGD over the ideal radio. Memory and copies are in float32 models, for the device
that needs most. Without two GPUs, the cases with nccl use the mock of the tests.
"""

import argparse
import json
import os
import subprocess
import sys
from math import nan
from pathlib import Path
from typing import NamedTuple

from benchmarks.support.goals import Count, Goal, Result, judge

ROOT = Path(__file__).parents[1]
TOLERANCE = 1.03
SLACK_BYTES = 16e6
"""By how much the peak memory of a process differs between runs, at most."""


class Row(NamedTuple):
    """A figure of a case of large_ranks.py, divided by that of a baseline case if it has one."""

    name: str
    case: str
    figure: str
    limit: float | None = None
    baseline: str = ""


ROWS = (
    Row("peak memory, dpsgd, 2 devices", "dpsgd", "memory", 3),
    Row("peak memory, dpsgd, 4 devices", "complete", "memory", 3),
    Row("peak memory, dpsgd, bfloat16", "bfloat16", "memory", 3),
    Row("peak GB with torch, without gradients", "no_gradients", "process_gb", 7),
    Row("peak GPU memory, dpsgd, nccl", "nccl", "gpu_memory", 3),
    Row("peak memory, two bits", "two_bits", "memory", 7.5),
    Row("peak memory, DiLoCo", "diloco", "memory", 5.5),
    Row("peak GPU memory, DiLoCo, nccl", "diloco_nccl", "gpu_memory", 5.5),
    Row("copies to the host per round, nccl", "nccl", "to_host", 0.01),
    Row("copies to the GPU per round, nccl", "nccl", "to_gpu", 0.01),
    Row("copies to the host, DiLoCo", "diloco_nccl", "to_host", 0.01),
    Row("copies to the GPU, DiLoCo", "diloco_nccl", "to_gpu", 0.01),
    Row("copies to the host, exact average", "exact_nccl", "to_host", 0.01),
    Row("copies to the GPU, exact average", "exact_nccl", "to_gpu", 0.01),
    Row("CPU ns per parameter, two bits", "two_bits", "cpu_ns", 18),
    Row("gloo over isend and irecv, wall clock", "gloo", "wall_ns", 1.1, "plain_gossip"),
    Row("gloo over isend and irecv, CPU", "gloo", "cpu_ns", None, "plain_gossip"),
    Row("DiLoCo over all_reduce, wall clock", "diloco", "wall_ns", 1.2, "plain_diloco"),
    Row("DiLoCo over all_reduce, CPU", "diloco", "cpu_ns", None, "plain_diloco"),
)


def main() -> None:
    """Print the figures of each checkout; exit with 1 if this one misses a goal, or has regressed."""
    cases = list(dict.fromkeys(row.case for row in ROWS))
    parser = argparse.ArgumentParser(prog="python -m benchmarks.large_models", description=__doc__)
    parser.add_argument("--millions", type=float, default=100, help="parameters (default: %(default)s)")
    parser.add_argument("--cases", nargs="+", choices=cases, default=cases, help="(default: all)")
    parser.add_argument("--beside", type=Path, metavar="DIR", help="also measure this checkout")
    args = parser.parse_args()
    if not 1 <= args.millions <= 10_000:
        parser.error(f"--millions {args.millions:g}: must be from 1 to 10000")
    if args.beside and not (args.beside / "hearsay" / "peer.py").is_file():
        parser.error(f"--beside {args.beside}: expected a checkout of Hearsay 0.4 or later")
    rows = [row for row in ROWS if row.case in args.cases]
    own = measure(ROOT, rows, args.millions)
    other = measure(args.beside.resolve(), rows, args.millions) if args.beside else {}
    print(f"{'':<42}{'here':>8}" + (f"{'beside':>8}" if other else ""))
    for row in rows:
        print(f"{row.name:<42}" + "".join(f"{one[row]:>8.2f}" for one in (own, other) if one))
    results: list[Result] = [Goal(row.name, own[row], row.limit) for row in rows if row.limit]
    if other:
        results += compare(own, other, args.millions)
    judge(results)


def compare(own: dict[Row, float], other: dict[Row, float], millions: float) -> list[Count]:
    """Return the comparisons of memory and copies. Times are left out, since they are not interleaved."""
    slacks = {
        "memory": SLACK_BYTES / (4e6 * millions),
        "process_gb": SLACK_BYTES / 1e9,
        "gpu_memory": 0.0,
        "to_host": 0.001,
        "to_gpu": 0.001,
    }
    rows = [row for row in own if row.figure in slacks]
    return [Count(row.name, own[row], other[row], TOLERANCE, slacks[row.figure]) for row in rows]


def measure(checkout: Path, rows: list[Row], millions: float) -> dict[Row, float]:
    """Run this checkout's script with the packages of any checkout; a case that fails gives NaN."""
    cases = dict.fromkeys(case for row in rows for case in (row.case, row.baseline) if case)
    done = subprocess.run(
        [sys.executable, "-P", ROOT / "benchmarks/support/large_ranks.py", str(millions), *cases],
        env=os.environ | {"PYTHONPATH": str(checkout), "OMP_NUM_THREADS": "1"},
        stdout=subprocess.PIPE,
        check=False,
    )
    if done.returncode:
        sys.exit(f"the measurement of {checkout} ended with the code {done.returncode}")
    found = json.loads(done.stdout.splitlines()[-1])
    return {
        row: found[row.case].get(row.figure, nan)
        / (found[row.baseline].get(row.figure, nan) if row.baseline else 1)
        for row in rows
    }


if __name__ == "__main__":
    main()
