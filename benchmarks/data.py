"""Time and memory of runs with ten times the data: `python -m benchmarks.data`.

Each run has an empty cache. Memory is the peak of the PSS of all its processes together; it is sampled in
runs of its own, since sampling takes processor time.
"""

import argparse
import json
import os
import tempfile
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import suppress
from pathlib import Path
from statistics import median
from time import perf_counter

import numpy as np
import psutil

from benchmarks.support.goals import Goal, judge
from benchmarks.support.runs import environment, run
from protocol.host.system import process_memory_bytes

DEVICES = 8
SAMPLE_WALL_S = 0.05
EXPERIMENT = f'devices = {DEVICES}\nrounds = 10\n[model]\nkind = "mlp"\n[data]\n'
ITEM_BYTES = 4 * 3072
LAZY_SET = f"""
import torch

import hearsay


class Items(torch.utils.data.Dataset):
    def __init__(self, length):
        self.length = length

    def __len__(self):
        return self.length

    def __getitem__(self, index):
        return torch.full(({ITEM_BYTES // 4},), index % 10 / 10), index % 10


def load(length):
    return hearsay.Dataset(Items(length), test_x=Items(200))
"""


def main() -> None:
    """Measure and print the results, or with --json print one object."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.data", description=__doc__)
    parser.add_argument("--rows", type=int, default=10**6, help="of the large table (default: %(default)s)")
    parser.add_argument("--items", type=int, default=10**5, help="of the large set (default: %(default)s)")
    parser.add_argument("--repeats", type=int, default=3, help="interleaved repeats (default: %(default)s)")
    parser.add_argument("--json", action="store_true", help="print one JSON object")
    args = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        small, large = (table(Path(folder), rows) for rows in (args.rows // 10, args.rows))
        table_bytes = peak_bytes(large)
        pairs = [(wall_s(small), wall_s(large)) for _ in range(args.repeats)]
        few, many = (peak_bytes(lazy_set(Path(folder), items)) for items in (args.items // 10, args.items))
    result = {
        "table_wall_s": median(b for _, b in pairs),
        "table_time_over_a_tenth": median(b / a for a, b in pairs),
        "table_pss_bytes": table_bytes,
        "lazy_pss_bytes": many,
        "lazy_pss_over_a_tenth": many / few,
    }
    if args.json:
        print(json.dumps({"environment": environment()} | result))
    else:
        print(environment())
        print(
            f"{args.rows:,} rows of 20 numbers, {DEVICES} devices: {result['table_wall_s']:.1f} s, "
            f"{result['table_time_over_a_tenth']:.2f} times the time of a tenth, "
            f"{table_bytes / 2**30:.2f} GiB\n"
            f"a lazy set of {args.items * ITEM_BYTES / 2**30:.2f} GiB: {many / 2**30:.2f} GiB, "
            f"{many / few:.2f} times the memory of a tenth (1, and indices)"
        )
    goals = [
        Goal("time of a table over that of a tenth", result["table_time_over_a_tenth"], 2),
        Goal("memory with that table in GiB", table_bytes / 2**30, 2),
    ]
    judge(goals, as_json=args.json)


def table(folder: Path, num_rows: int) -> str:
    """Write a CSV of 20 numbers and a class; return its experiment."""
    file, x = folder / f"{num_rows}.csv", np.random.default_rng(0).standard_normal((num_rows, 20))
    header = ",".join([*(f"x{k}" for k in range(20)), "label"])
    rows = np.column_stack([x, x[:, 0] + x[:, 1] > 0])
    np.savetxt(file, rows, fmt=["%.3f"] * 20 + ["%d"], delimiter=",", header=header, comments="")
    return f'{EXPERIMENT}kind = "table"\nfile = "{file}"\n'


def lazy_set(folder: Path, num_items: int) -> str:
    """Write a data function whose items are made on demand; return its experiment."""
    (folder / "lazy_set.py").write_text(LAZY_SET, encoding="utf-8")
    return f'{EXPERIMENT}kind = "{folder}/lazy_set:load"\nlength = {num_items}\n'


def wall_s(experiment: str) -> float:
    """Return the time of a whole command, with an empty cache."""
    with tempfile.TemporaryDirectory() as cache:
        os.environ["HEARSAY_CACHE"] = cache
        began_s = perf_counter()
        run(experiment)
        return perf_counter() - began_s


def peak_bytes(experiment: str) -> int:
    """Return the most memory that the processes of a run had together."""
    peak = 0
    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(wall_s, experiment)
        while not wait([running], SAMPLE_WALL_S).done:
            total = 0
            for process in psutil.Process().children(recursive=True):
                with suppress(OSError):  # it has ended
                    total += process_memory_bytes(process.pid)
            peak = max(peak, total)
        running.result()
    return peak


if __name__ == "__main__":
    main()
