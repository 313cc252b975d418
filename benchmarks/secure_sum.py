"""CPU time of a secure sum against Flower's SecAgg+: `make flower`, then `python -m benchmarks.secure_sum`.

Both take the mean of the same float32 vectors, with all parties in one process and without sockets. Hearsay's
time includes keys, roll call, range check, hash, masks, and packing and parsing each notice. Flower runs its
own workflow and client mod. SecAgg+ does more: by secret sharing, its sum also survives dropouts.
"""

import argparse
import json
import os
import subprocess
import sys
from functools import reduce
from pathlib import Path
from statistics import median
from time import process_time

import numpy as np
import torch
from numpy.typing import NDArray

from benchmarks.flower import FLOWER_PYTHON, OFFLINE
from benchmarks.support.goals import Goal, judge
from benchmarks.support.runs import RUN_WALL_S, environment
from benchmarks.support.secure_sum_flower import vectors
from node.aggregation.secure.ledger import digest_of
from node.aggregation.secure.masks import Masks, add_shares, largest_value, mean_of
from protocol.arrays import Bytes
from protocol.experiment.sections.runtime import BUCKET_BYTES
from protocol.wire.notice import Notice, Position, Status, parse_notice
from protocol.wire.secure_sum import ENTRY, bucket_values

SITES = (3, 10)
GOAL = 0.5
MAX_ERROR = 1e-7


def main() -> None:
    """Measure both in turn; exit with 1 if a ratio misses its goal."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.secure_sum", description=__doc__)
    parser.add_argument("--parameters", type=int, default=10**6, help="(default: %(default)s)")
    parser.add_argument("--repeats", type=int, default=3, help="(default: %(default)s)")
    parser.add_argument("--python", type=Path, default=FLOWER_PYTHON, help="an interpreter with Flower")
    args = parser.parse_args()
    if not args.python.is_file():
        parser.error(f"{args.python}: no such file; run make flower")
    torch.set_num_threads(1)
    print(environment())
    goals = []
    for num_sites in SITES:
        own_s, own_error = _measure(vectors(num_sites, args.parameters), args.repeats)
        peer_s, peer_error = _measure_flower(args.python, num_sites, args.parameters, args.repeats)
        case = f"{num_sites} sites, {args.parameters:,} parameters"
        print(
            f"{case}: Hearsay {1000 * own_s:,.0f} CPU ms with an error of {own_error:.1g}, "
            f"SecAgg+ {1000 * peer_s:,.0f} CPU ms with an error of {peer_error:.1g}"
        )
        goals.append(Goal(f"CPU time of a secure sum over that of SecAgg+, {case}", own_s / peer_s, GOAL))
        goals.append(Goal(f"largest error of the mean, {case}", own_error, MAX_ERROR, is_required=True))
    judge(goals)


def secure_mean(models: NDArray[np.float32]) -> NDArray[np.float32]:
    """Return the mean of the rows, with the work of all devices; device 0 is the root of a star."""
    num_sites, num_values = models.shape
    masks = [Masks(device) for device in range(num_sites)]
    entries = np.zeros(num_sites, ENTRY)
    for device, model in enumerate(torch.from_numpy(models)):
        assert max(abs(float(end)) for end in torch.aminmax(model)) < largest_value(num_sites)
        digest_of(model)
        entries["key"][device] = np.frombuffer(masks[device].public_key, np.uint8)
    for own in masks:
        keys = _sent(entries.view(np.uint8)).view(ENTRY)["key"]
        own.agree({device: key.tobytes() for device, key in enumerate(keys)})
    results = np.empty_like(models)
    size = bucket_values(BUCKET_BYTES)
    for start in range(0, num_values, size):
        bucket = slice(start, start + size)
        root, *others = (own.hide(x[bucket], counts=True) for own, x in zip(masks, models, strict=True))
        total = reduce(add_shares, map(_sent, others), root)
        results[:, bucket] = _sent(mean_of(total, num_sites, np.dtype("<f4"))).view("<f4")
    return np.asarray(results[-1], np.float32)


def _sent(values: Bytes) -> Bytes:
    return parse_notice(0, Notice(Position(0), Status.WAITING, values=values).pack()).values


def _measure(models: NDArray[np.float32], repeats: int) -> tuple[float, float]:
    """Return the median CPU time [s], and the largest error."""
    times_s = []
    for _ in range(repeats):
        began_s = process_time()
        mean = secure_mean(models)
        times_s.append(process_time() - began_s)
    return median(times_s), float(np.abs(mean - models.mean(axis=0, dtype=np.float64)).max())


def _measure_flower(python: Path, *numbers: int) -> tuple[float, float]:
    program = Path(__file__).parent / "support" / "secure_sum_flower.py"
    finished = subprocess.run(
        [python, "-P", program, *map(str, numbers)],
        env=os.environ | OFFLINE | {"OMP_NUM_THREADS": "1"},
        stdout=subprocess.PIPE,
        timeout=RUN_WALL_S,
        check=False,
    )
    if finished.returncode:
        sys.exit(f"Flower's side ended with exit code {finished.returncode}")
    time_s, error = json.loads(finished.stdout)
    return time_s, error


if __name__ == "__main__":
    main()
