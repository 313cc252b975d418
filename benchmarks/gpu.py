"""A fleet on one GPU against a plain PyTorch script and pfl: `make peers`, then `python -m benchmarks.gpu`.

The goals are for the median wall-clock time of a round. Hearsay has CUDA graphs, reproducible
float32 and, on the rings, a simulated radio. The other programs keep torch's default precision.
"""

import argparse
import json
import os
import sys
from collections.abc import Sequence
from contextlib import chdir
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory
from time import perf_counter
from typing import Any

import tomli_w
import torch

from benchmarks import cross_device
from benchmarks.commands import FASHION, RING, SGD
from benchmarks.cross_device import FILE, HEARSAY, PFL, ROWS, Job, median_ratio
from benchmarks.peers import PEERS_PYTHON
from benchmarks.studies import STUDY_WALL_S, SUPPORT
from benchmarks.support.checkouts import THIS_CHECKOUT, check_repeats
from benchmarks.support.goals import Goal, judge
from benchmarks.support.measuring import measuring
from coordinator.control.interrupt import Interrupt
from hearsay.bench.program import output_of
from node.workloads.images.files import data_folder

SCRIPT = "plain script"


@dataclass(frozen=True)
class Case:
    """An experiment, the program that it is compared with, and the largest ratio that meets the goal."""

    settings: dict[str, Any]
    baseline: str
    max_ratio: float


@dataclass(frozen=True)
class Timing:
    """The wall-clock times of one command, and what it has learned."""

    round_wall_s: float
    command_wall_s: float
    accuracy: float

    def __str__(self) -> str:
        times = f"round {1000 * self.round_wall_s:.0f} ms, command {self.command_wall_s:.1f} s"
        return f"{times}, accuracy {self.accuracy:.3f}"


def ring(num_devices: int, model: str) -> Case:
    """Return D-PSGD on a ring, with Fashion-MNIST."""
    learning = {"data": FASHION | {"max_test_samples": 1000}, "model": {"kind": model}, "training": SGD}
    return Case(RING | learning | {"devices": num_devices, "rounds": 20, "method": "dpsgd"}, SCRIPT, 0.33)


def clients(model: str) -> Case:
    """Return FedAvg with 50 of 1,000 clients in each round."""
    return Case(cross_device.settings_of(Job(HEARSAY, model, rounds=20), seed=1), PFL, 0.5)


CASES = {
    "resnet20": ring(16, "resnet20"),
    "cnn": ring(32, "cnn"),
    "small_cnn": clients("small_cnn"),
    "large_cnn": clients("large_cnn"),
}


def main() -> None:
    """Measure and print the ratios; exit with 1 if a goal is missed."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.gpu", description=__doc__)
    parser.add_argument("--cases", nargs="+", choices=CASES, default=list(CASES), help="(default: all)")
    parser.add_argument("--repeats", type=int, default=3, help="of each command (default: %(default)s)")
    parser.add_argument("--python", type=Path, default=PEERS_PYTHON, help="Python with pfl and a CUDA build")
    parser.add_argument(
        "--set", nargs="+", default=[], metavar="KEY=VALUE", help="settings of Hearsay's runs"
    )
    args = parser.parse_args()
    check_repeats(parser, args.repeats, None)
    args.python = args.python.absolute()
    if not torch.cuda.device_count():
        parser.error("torch finds no GPU")
    if any(CASES[name].baseline == PFL for name in args.cases) and not args.python.is_file():
        parser.error(f"{args.python}: no such file; run `make peers`")
    with measuring() as (folder, interrupt), chdir(folder):
        cross_device.prepare(interrupt)
        goals = [compare(name, *measure(name, args, interrupt)) for name in args.cases]
    judge(goals)


def measure(name: str, args: argparse.Namespace, interrupt: Interrupt) -> list[list[Timing]]:
    """Run Hearsay and the baseline of a case in turns, and return the repeats of each."""
    case = CASES[name]
    FILE.write_text(tomli_w.dumps(case.settings | {"resources": {"gpus": "all"}}), encoding="utf-8")
    if case.baseline == PFL:
        cross_device.write_rows(case.settings)
    timings: dict[str, list[Timing]] = {HEARSAY: [], case.baseline: []}
    for repeat in range(args.repeats):
        for program in reversed(timings) if repeat % 2 else timings:
            timings[program].append(run(program, args, interrupt))
            print(f"{name}, {program}: {timings[program][-1]}", flush=True)
    return list(timings.values())


def run(program: str, args: argparse.Namespace, interrupt: Interrupt) -> Timing:
    """Let a program train the experiment of the current folder; raises Interrupted or RunError."""
    images = data_folder() / "fashion-mnist"
    paths = os.pathsep.join(filter(None, [str(THIS_CHECKOUT), os.environ.get("PYTHONPATH")]))
    with TemporaryDirectory(dir=".") as out:
        overrides = [f"--set={setting}" for setting in ("resources.cuda_graphs=auto", *args.set)]
        command = {
            HEARSAY: [sys.executable, "-P", "-m", "coordinator", "run", FILE, f"--out={out}/run", *overrides],
            SCRIPT: [sys.executable, "-P", SUPPORT / "plain_ring.py", FILE, images],
            PFL: [args.python, "-P", SUPPORT / "pfl_fedavg.py", FILE, images, ROWS, out],
        }[program]
        began_s = perf_counter()
        printed = output_of(
            program,
            list(map(str, command)),
            interrupt,
            timeout_wall_s=STUDY_WALL_S,
            variables=os.environ | {"PYTHONPATH": paths},
        )
        command_wall_s = perf_counter() - began_s
        if program == HEARSAY:
            summary = json.loads(Path(out, "run", "summary.json").read_text(encoding="utf-8"))
        else:
            summary = json.loads(printed.splitlines()[-1])
    return Timing(summary["round_wall_s_p50"], command_wall_s, summary["score_mean"])


def compare(name: str, ours: Sequence[Timing], theirs: Sequence[Timing]) -> Goal:
    """Return the goal of a case."""
    case = CASES[name]
    ratio = median_ratio(*([one.round_wall_s for one in timings] for timings in (ours, theirs)))
    return Goal(f"{name}: wall-clock time of a round over that of {case.baseline}", ratio, case.max_ratio)


if __name__ == "__main__":
    main()
