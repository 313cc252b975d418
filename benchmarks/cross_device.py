"""FedAvg with `data.clients` against pfl: `make peers`, then `python -m benchmarks.cross_device`.

Both train 50 of 1,000 clients in each round, with the same parts of Fashion-MNIST and the same test rows. All
processes of a command count, and each has one torch thread. For wall-clock time, pfl also runs with a thread
for each core, and the faster of the two counts. Each repeat has another seed.
"""

import argparse
import json
import os
import sys
from collections.abc import Mapping, Sequence
from contextlib import chdir
from dataclasses import dataclass
from math import nan
from operator import attrgetter
from pathlib import Path
from shutil import copy
from statistics import fmean, median
from tempfile import TemporaryDirectory
from typing import Any, NamedTuple, TypeAlias

import numpy as np
import tomli_w

from benchmarks.peers import PEERS_PYTHON
from benchmarks.studies import STUDY_WALL_S, SUPPORT, compile_sources, run_python
from benchmarks.support.checkouts import THIS_CHECKOUT, check_repeats
from benchmarks.support.goals import Goal, judge
from benchmarks.support.measuring import measuring
from benchmarks.support.runs import environment
from coordinator.control.interrupt import Interrupt
from hearsay.bench.program import output_of
from node.workloads.data.datasets import forget_data, open_all
from node.workloads.images.files import data_folder
from protocol.experiment.files.overrides import with_overrides

HEARSAY = "Hearsay"
PFL = "pfl"
FILE = Path("experiment.toml")
ROWS = Path("rows.npz")
MODELS = "cross_device_models"
EPOCH = {"local_epochs": 1, "batch_size": 10}
EQUAL_STEPS = {"local_steps": 5, "batch_size": 5}
"""Work that does not shrink when the same samples are spread over more clients."""


class Job(NamedTuple):
    """One command of a repeat."""

    program: str
    model: str
    rounds: int
    clients: int = 1000
    has_equal_steps: bool = False
    threads: int = 1


@dataclass(frozen=True)
class Usage:
    """What a command took, and what it has learned."""

    cpu_s: float
    wall_s: float
    memory_gb: float
    """The largest sum of the proportional set sizes of its processes."""
    disk_mb: float
    accuracy: float

    def __str__(self) -> str:
        return (
            f"CPU {self.cpu_s:.1f} s, wall clock {self.wall_s:.1f} s, memory {self.memory_gb:.2f} GB, "
            f"disk {self.disk_mb:.1f} MB, accuracy {self.accuracy:.3f}"
        )


Repeats: TypeAlias = Mapping[Job, Sequence[Usage]]
ROUNDS = {"small_cnn": (5, 45), "perceptron": (5, 205), "large_cnn": (3,)}
"""The lengths of the runs of each model. The difference of two removes the fixed cost of a command."""
SCALING = "scaling"
FEW, MANY = (Job(HEARSAY, "perceptron", 45, clients, has_equal_steps=True) for clients in (1000, 10_000))
PFL_ON_ALL_CORES = Job(PFL, "small_cnn", ROUNDS["small_cnn"][-1], threads=len(os.sched_getaffinity(0)))
MAX_CPU_RATIOS = {"small_cnn": 0.9, "perceptron": 2.5, "large_cnn": 1.25}
MAX_WALL_RATIO = 0.8
MAX_MEMORY_RATIO = 1.8
MAX_SCALING_RATIO = 1.3


def main() -> None:
    """Measure and print the ratios; exit with 1 if a goal is missed."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.cross_device", description=__doc__)
    cases = [*ROUNDS, SCALING]
    parser.add_argument("--cases", nargs="+", choices=cases, default=cases, help="(default: all)")
    parser.add_argument("--repeats", type=int, default=3, help="of each command (default: %(default)s)")
    parser.add_argument("--python", type=Path, default=PEERS_PYTHON, help="Python of the peers' environment")
    parser.add_argument(
        "--set", nargs="+", default=[], metavar="KEY=VALUE", help="settings of Hearsay's runs"
    )
    args = parser.parse_args()
    check_repeats(parser, args.repeats, None)
    args.python = args.python.absolute()
    if args.cases != [SCALING] and not args.python.is_file():
        parser.error(f"{args.python}: no such file; run `make peers`")
    print(environment())
    goals = []
    with measuring() as (folder, interrupt), chdir(folder):
        prepare(interrupt)
        for case in args.cases:
            measured = measure(jobs_of(case), args, interrupt)
            goals += compare_sizes(measured) if case == SCALING else compare_with_pfl(case, measured)
    judge(goals)


def prepare(interrupt: Interrupt) -> None:
    """Write the models into the current folder, and do all that happens only once on a host."""
    copy(SUPPORT / f"{MODELS}.py", ".")
    FILE.write_text(tomli_w.dumps(settings_of(FEW, seed=1)), encoding="utf-8")
    run_python(["-m", "node", "--fetch", str(FILE)], interrupt)
    compile_sources([THIS_CHECKOUT], interrupt)


def jobs_of(case: str) -> list[Job]:
    """Return the commands of a case; those that are compared follow each other."""
    if case == SCALING:
        return [FEW, MANY]
    jobs = [Job(program, case, rounds) for rounds in ROUNDS[case] for program in (HEARSAY, PFL)]
    return list(dict.fromkeys([*jobs, PFL_ON_ALL_CORES])) if case == PFL_ON_ALL_CORES.model else jobs


def settings_of(job: Job, seed: int) -> dict[str, Any]:
    """Return the experiment file of a command, which pfl reads too."""
    data = {"kind": "fashion_mnist", "max_samples": 50_000, "max_test_samples": 1000}
    work = EQUAL_STEPS if job.has_equal_steps else EPOCH
    return {
        "seed": seed,
        "devices": 50,
        "rounds": job.rounds,
        "data": data | {"clients": job.clients, "min_samples_per_device": 1},
        "model": {"kind": f"{MODELS}:{job.model}"},
        "training": work | {"learning_rate": 0.1, "evaluate_every": 10},
        "aggregation": {"kind": "server"},
        "radio": {"kind": "ideal"},
    }


def measure(jobs: Sequence[Job], args: argparse.Namespace, interrupt: Interrupt) -> Repeats:
    """Run some commands in turns, print what each took, and return the repeats of each."""
    measured = {job: list[Usage]() for job in jobs}
    for seed in range(1, args.repeats + 1):
        for job in jobs if seed % 2 else reversed(jobs):
            usage = run_job(job, seed, args, interrupt)
            measured[job].append(usage)
            title = f"{job.program}, {job.model}, {job.clients:,} clients, {job.rounds} rounds, seed {seed}"
            print(f"{title}, threads {job.threads}: {usage}", flush=True)
    return measured


def write_rows(settings: dict[str, Any]) -> None:
    """Save the rows of each client and the test rows, as Hearsay draws them."""
    [data], schema = open_all(with_overrides(settings, [], source=str(FILE)), "classes")
    np.savez(ROWS, clients=data.rows.train[np.stack(data.parts(schema))], test=data.rows.test)
    forget_data()


def run_job(job: Job, seed: int, args: argparse.Namespace, interrupt: Interrupt) -> Usage:
    """Run one command; raises Interrupted or RunError."""
    settings = settings_of(job, seed)
    FILE.write_text(tomli_w.dumps(settings), encoding="utf-8")
    with TemporaryDirectory(dir=".") as out:
        if job.program == PFL:
            write_rows(settings)
            images = data_folder() / "fashion-mnist"
            command = [args.python, "-P", SUPPORT / "pfl_fedavg.py", FILE, images, ROWS, out]
        else:
            command = [sys.executable, "-P", "-m", "coordinator", "run", FILE, f"--out={out}/run"]
            command += [f"--set={setting}" for setting in args.set]
        timed = [sys.executable, "-P", str(SUPPORT / "tree_usage.py"), "--memory", *map(str, command)]
        variables = os.environ | {"PYTHONPATH": str(THIS_CHECKOUT), "OMP_NUM_THREADS": str(job.threads)}
        printed = output_of(job.program, timed, interrupt, timeout_wall_s=STUDY_WALL_S, variables=variables)
        *_, answer, usage = printed.splitlines()
        if job.program == HEARSAY:
            answer = Path(out, "run", "summary.json").read_text(encoding="utf-8")
        used = json.loads(usage)
        return Usage(
            used["cpu_s"],
            used["wall_s"],
            memory_gb=used["peak_bytes"] / 1e9,
            disk_mb=sum(file.stat().st_size for file in Path(out).rglob("*") if file.is_file()) / 1e6,
            accuracy=json.loads(answer)["score_mean"],
        )


def median_ratio(values: Sequence[float], others: Sequence[float]) -> float:
    """Return the median of the ratios of the repeats; NaN if noise has made a difference negative."""
    if min(*values, *others) <= 0:
        return nan
    return median(one / other for one, other in zip(values, others, strict=True))


def ratio_of(quantity: str, usages: Sequence[Usage], others: Sequence[Usage]) -> float:
    """Return `median_ratio` for a field of `Usage`."""
    return median_ratio(*(list(map(attrgetter(quantity), each)) for each in (usages, others)))


def round_cpu_s(program: str, model: str, measured: Repeats) -> list[float]:
    """Return the CPU time of a round in each repeat, and print its median."""
    few, many = ROUNDS[model]
    pairs = zip(measured[Job(program, model, few)], measured[Job(program, model, many)], strict=True)
    seconds = [(long.cpu_s - short.cpu_s) / (many - few) for short, long in pairs]
    print(f"{program}, {model}: {1000 * median(seconds):.0f} ms of CPU time per round")
    return seconds


def compare_with_pfl(model: str, measured: Repeats) -> list[Goal]:
    """Return the goals of a model."""
    rounds = ROUNDS[model][-1]
    ours, theirs = (measured[Job(program, model, rounds)] for program in (HEARSAY, PFL))
    if len(ROUNDS[model]) == 1:
        return [Goal(f"{model}: CPU time over pfl's", ratio_of("cpu_s", ours, theirs), MAX_CPU_RATIOS[model])]
    per_round = median_ratio(*(round_cpu_s(program, model, measured) for program in (HEARSAY, PFL)))
    goals = [
        Goal(f"{model}: CPU time of a round over pfl's", per_round, MAX_CPU_RATIOS[model]),
        Goal(f"{model}: peak memory over pfl's", ratio_of("memory_gb", ours, theirs), MAX_MEMORY_RATIO),
    ]
    if model == "small_cnn":
        title = f"{model}: wall-clock time of {rounds} rounds over pfl's"
        ratio = max(ratio_of("wall_s", ours, usages) for usages in (theirs, measured[PFL_ON_ALL_CORES]))
        goals.append(Goal(title, ratio, MAX_WALL_RATIO))
    if len(ours) > 1:
        own, other = ([usage.accuracy for usage in usages] for usages in (ours, theirs))
        title = f"{model}: difference of the accuracies {fmean(own):.3f} and {fmean(other):.3f} (pfl)"
        spread = max(max(own) - min(own), max(other) - min(other))
        goals.append(Goal(title, abs(fmean(own) - fmean(other)), round(spread, 6)))
    return goals


def compare_sizes(measured: Repeats) -> list[Goal]:
    """Return the goals for ten times as many clients."""
    names = {"cpu_s": "CPU time", "wall_s": "wall-clock time", "memory_gb": "peak memory", "disk_mb": "disk"}
    return [
        Goal(
            f"{SCALING}: {name} with {MANY.clients:,} clients over {FEW.clients:,}",
            ratio_of(quantity, measured[MANY], measured[FEW]),
            MAX_SCALING_RATIO,
        )
        for quantity, name in names.items()
    ]


if __name__ == "__main__":
    main()
