"""Whole commands against release 0.10 and a plain PyTorch script: `python -m benchmarks.commands`.

All processes of a command count, also its fork server. Data sets are downloaded if they are missing.
"""

import argparse
import json
from collections.abc import Callable, Mapping, Sequence
from contextlib import chdir
from functools import partial
from pathlib import Path
from shutil import copy
from statistics import median
from tempfile import TemporaryDirectory
from typing import Any

import tomli_w

from benchmarks.studies import (
    SUPPORT,
    Measurement,
    compile_sources,
    extract_release,
    repeat,
    run_python,
    run_timed,
)
from benchmarks.support.checkouts import THIS_CHECKOUT, check_repeats, parse_checkout
from benchmarks.support.goals import Goal, judge
from benchmarks.support.measuring import measuring
from benchmarks.support.runs import environment
from coordinator.control.interrupt import Interrupt
from node.workloads.images.catalogue import CIFAR10
from node.workloads.images.files import data_folder, read
from node.workloads.images.store import find_all

FILE = Path("experiment.toml")
QUICKSTART = THIS_CHECKOUT / "experiments" / "quickstart.toml"
MODELS = "cross_device_models"
SGD = {"local_steps": 5, "batch_size": 32, "learning_rate": 0.05, "evaluate_every": 0}
FASHION = {"kind": "fashion_mnist", "max_test_samples": 200}
RING = {"devices": 8, "graph": {"kind": "ring"}, "data": FASHION}
LOOPS: Mapping[str, Mapping[str, Any]] = {
    "cnn": RING | {"rounds": 20, "model": {"kind": "cnn"}, "training": SGD},
    "fedavg_cnn": RING
    | {
        "rounds": 5,
        "model": {"kind": f"{MODELS}:fedavg_cnn"},
        "training": SGD | {"local_steps": 10, "batch_size": 50},
    },
    "vit": RING
    | {
        "devices": 4,
        "rounds": 3,
        "data": FASHION | {"kind": "cifar10"},
        "model": {"kind": "vit"},
        "training": SGD | {"local_steps": 10, "optimiser": "adamw", "learning_rate": 0.001},
    },
}
"""The experiments that the plain script runs, too."""
REFERENCE = "0.10"
"""The release to which the goals of the other cases are relative."""
MAX_RATIOS = {"default": 0.25, "cnn": 1.0, "fedavg_cnn": 1.05, "vit": 1.0, "demo": 0.75, "table": 0.5}
BY_WALL_CLOCK = ("demo", "table")


def main() -> None:
    """Measure and print the ratios; exit with 1 if a goal is missed."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.commands", description=__doc__)
    parser.add_argument("--cases", nargs="+", choices=MAX_RATIOS, default=MAX_RATIOS, help="(default: all)")
    parser.add_argument("--repeats", type=int, default=3, help="of each command (default: %(default)s)")
    parser.add_argument(
        "--longer", type=int, default=5, help="factor of the rounds beside the script (default: %(default)s)"
    )
    parser.add_argument(
        "--release", type=parse_checkout, metavar="DIR", help=f"the sources of {REFERENCE} (default: git)"
    )
    parser.add_argument("--at-once", action="store_true", help="run both programs of a case at the same time")
    args = parser.parse_args()
    check_repeats(parser, args.repeats, None)
    print(environment())
    goals = []
    with measuring() as (folder, interrupt), chdir(folder):
        checkouts = [THIS_CHECKOUT, args.release or extract_release(REFERENCE, interrupt)]
        compile_sources(checkouts, interrupt)
        copy(SUPPORT / f"{MODELS}.py", ".")
        for case in args.cases:
            other = "the plain script" if case in LOOPS else f"release {REFERENCE}"
            titles = (f"{case}, this checkout", f"{case}, {other}")
            programs = programs_of(case, checkouts, args.longer, interrupt)
            goals.append(compare(case, other, *repeat(dict(zip(titles, programs, strict=True)), args)))
    judge(goals)


def programs_of(
    case: str, checkouts: Sequence[Path], longer: int, interrupt: Interrupt
) -> list[Callable[[], Measurement]]:
    """Write the files of a case; return the command of this checkout, and then the other one."""
    if case == "table":
        folders = [Path(f"finished-{index}") for index in range(len(checkouts))]
        for checkout, out in zip(checkouts, folders, strict=True):
            hearsay(checkout, interrupt, "run", QUICKSTART, f"--out={out}")
        return [
            partial(hearsay, checkout, interrupt, "table", out)
            for checkout, out in zip(checkouts, folders, strict=True)
        ]
    if case == "demo":
        return [partial(run, checkout, QUICKSTART, interrupt) for checkout in checkouts]
    settings = dict(LOOPS.get(case, {"data": {"kind": "fashion_mnist"}}))
    if case in LOOPS:
        settings["rounds"] *= longer
    FILE.write_text(tomli_w.dumps(settings), encoding="utf-8")
    run_python(["-m", "node", "--fetch", str(FILE)], interrupt)
    if case not in LOOPS:
        return [partial(run, checkout, FILE, interrupt) for checkout in checkouts]
    images = data_folder() / "fashion-mnist"
    if settings["data"]["kind"] == "cifar10":
        images = Path("data_batch_1.bin")
        images.write_bytes(read(CIFAR10, find_all(CIFAR10))[images.name])
    return [partial(run, THIS_CHECKOUT, FILE, interrupt), partial(run_script, images, interrupt)]


def hearsay(checkout: Path, interrupt: Interrupt, *arguments: str | Path) -> Measurement:
    """Run a command with the sources of a checkout."""
    command = ["-m", "coordinator", *map(str, arguments)]
    usage = json.loads(run_timed(f"hearsay {arguments[0]}", command, checkout, interrupt)[-1])
    return Measurement(usage["cpu_s"], usage["wall_s"])


def run(checkout: Path, file: Path, interrupt: Interrupt) -> Measurement:
    """Run an experiment, with its figure."""
    with TemporaryDirectory(dir=".") as folder:
        measured = hearsay(checkout, interrupt, "run", file, f"--out={folder}/run")
        measured.accuracy = json.loads(Path(folder, "run", "summary.json").read_bytes())["score_mean"]
    return measured


def run_script(images: Path, interrupt: Interrupt) -> Measurement:
    """Run the experiment with the plain script."""
    command = ["-m", "benchmarks.support.plain_ring", str(FILE), str(images)]
    answer, usage = map(json.loads, run_timed("the plain script", command, THIS_CHECKOUT, interrupt)[-2:])
    return Measurement(usage["cpu_s"] - answer["uncharged_s"], usage["wall_s"], accuracy=answer["score_mean"])


def compare(case: str, other: str, ours: Sequence[Measurement], theirs: Sequence[Measurement]) -> Goal:
    """Return the goal of a case, with the median ratio of the repeats."""
    pairs = list(zip(ours, theirs, strict=True))
    if case in BY_WALL_CLOCK:
        ratio = median(own.wall_s / its.wall_s for own, its in pairs)
        return Goal(f"{case}: wall-clock time over that of {other}", ratio, MAX_RATIOS[case])
    ratio = median(own.cpu_s / its.cpu_s for own, its in pairs)
    return Goal(f"{case}: CPU time over that of {other}", ratio, MAX_RATIOS[case])


if __name__ == "__main__":
    main()
