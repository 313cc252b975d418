"""Whole sweeps against earlier releases and a researcher's own scripts: `python -m benchmarks.studies`.

All processes of a command count, also its fork server. Fashion-MNIST is downloaded if it is missing.
"""

import argparse
import hashlib
import json
import os
import re
import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import chdir
from dataclasses import dataclass
from functools import partial
from math import nan
from pathlib import Path
from shutil import copy
from statistics import fmean, median
from tempfile import TemporaryDirectory

import tomli_w

from benchmarks.support.checkouts import THIS_CHECKOUT, check_repeats, in_turns, parse_checkout
from benchmarks.support.goals import Goal, judge
from benchmarks.support.measuring import measuring
from benchmarks.support.runs import RUN_WALL_S, environment
from coordinator.control.interrupt import Interrupt
from hearsay.bench.program import output_of
from node.workloads.images.files import data_folder

RELEASES = {"0.7": "aaff08b5", "0.8": "2145e48e", "0.9": "8551c0d2", "0.10": "ca02aba0", "0.11": "64e9d38b"}
"""The goals are relative to these commits, so they stay when the Makefile's `RELEASE` moves on."""
LAST_RELEASE = list(RELEASES)[-1]
SUPPORT = Path(__file__).resolve().parent / "support"
OURS = "this checkout"
SCRIPTS = {"loop": "loop script", "threads": "loop script on all cores", "vmap": "vmap script"}
TITLES = {OURS: OURS} | {release: f"release {release}" for release in RELEASES} | SCRIPTS
STUDY_WALL_S = 3600
MAX_ACCURACY_LOSS = 0.02
"""Releases may differ in their bits and their defaults, but not learn less."""
FASHION = '[data]\nkind = "fashion_mnist"\npartition = "dirichlet"\n'
ONE_WORKER = "resources.devices_per_process=2000"
LARGE = "model.kind=mlp data.partition=iid data.max_test_samples=1000 training.evaluate_every=10"
SAMPLED = f"{LARGE} {ONE_WORKER} method=fedavg aggregation.server_trains=false aggregation.participation=0.1"
LARGE_SCRIPT = "--model=mlp --iid --test-samples=1000 --evaluate-every=10 --seeds=1"
SAMPLED_SCRIPT = f"{LARGE_SCRIPT} --server --participation=0.1"

SCALING = "scaling"
RING = (
    f"model.kind=mlp data.partition=iid data.max_test_samples=100 training.evaluate_every=0 {ONE_WORKER} "
    "runtime.checkpoint_every=1000000"
)
RING_ROUNDS = {20: (8, 328), 400: (8, 24)}
"""The short and the long run for each number of devices. Both differences are 6,400 rounds of a device."""
MAX_SCALING_RATIO = 1.3


@dataclass(frozen=True, kw_only=True)
class Study:
    """A sweep, the same study as options of the script, and its goals."""

    file: str = "fashion.toml"
    axes: str = "seed=1"
    jobs: int = 1
    settings: str = ""
    script_options: str | None = None
    """None: the script has no such study."""
    max_cpu_ratios: Mapping[str, float]
    """Relative to each release that the study is compared with."""
    max_wall_ratio: float | None = None
    """Relative to the loop script with its best number of threads."""
    measures_memory: bool = False
    max_job_gb: float | None = None


STUDIES = {
    "tutorial": Study(
        file="activity.toml",
        axes="radio.packet_loss=0:0.8:0.2 seed=1:3",
        jobs=2,
        script_options="",
        max_cpu_ratios={"0.7": 0.45, "0.8": 1.03, "0.9": 1.03, "0.10": 1.03, "0.11": 1.03},
        max_wall_ratio=1.0,
    ),
    "perceptron": Study(
        axes="seed=1:2",
        jobs=2,
        settings="model.kind=mlp devices=20 rounds=20 radio.kind=digital",
        script_options="--model=mlp --devices=20 --rounds=20",
        max_cpu_ratios={"0.7": 0.42, "0.8": 1.03, "0.9": 1.03, "0.10": 1.03, "0.11": 1.03},
        max_wall_ratio=1.0,
    ),
    "cnn": Study(
        axes="seed=1:2",
        jobs=2,
        settings="model.kind=cnn devices=20 rounds=3 radio.kind=digital data.max_test_samples=1000",
        script_options="--model=cnn --devices=20 --rounds=3 --test-samples=1000",
        max_cpu_ratios={"0.7": 0.55, "0.8": 1.03, "0.9": 1.03, "0.10": 1.03, "0.11": 1.03},
        max_wall_ratio=1.0,
    ),
    "clients": Study(
        axes="seed=1:2",
        jobs=2,
        settings="model.kind=mlp devices=101 rounds=10 method=fedavg aggregation.server_trains=false",
        script_options="--model=mlp --devices=100 --rounds=10 --server",
        max_cpu_ratios={"0.7": 0.38, "0.8": 1.03, "0.9": 1.03, "0.10": 1.03, "0.11": 1.03},
        max_wall_ratio=1.2,
        measures_memory=True,
        max_job_gb=1.5,
    ),
    "ring-100": Study(
        settings=f"{LARGE} {ONE_WORKER} devices=100 rounds=30",
        script_options=f"{LARGE_SCRIPT} --devices=100 --rounds=30",
        max_cpu_ratios={"0.8": 1.0, "0.9": 1.03, "0.10": 1.03, "0.11": 1.03},
    ),
    "10-of-100": Study(
        settings=f"{SAMPLED} devices=101 rounds=150",
        script_options=f"{SAMPLED_SCRIPT} --devices=100 --rounds=150",
        max_cpu_ratios={"0.8": 0.6, "0.9": 1.03, "0.10": 1.03, "0.11": 1.03},
    ),
    "100-of-1000": Study(
        settings=f"{SAMPLED} devices=1001 rounds=30",
        script_options=f"{SAMPLED_SCRIPT} --devices=1000 --rounds=30",
        max_cpu_ratios={"0.8": 0.5, "0.9": 1.03, "0.10": 1.03, "0.11": 1.03},
        measures_memory=True,
    ),
    "dataset": Study(
        file="items.toml",
        settings=f"{LARGE} devices=20 rounds=30",
        max_cpu_ratios={"0.8": 0.7, "0.9": 1.03, "0.10": 1.03, "0.11": 1.03},
    ),
}


@dataclass
class Measurement:
    """What one program took for a study, and what it has learned."""

    cpu_s: float = nan
    wall_s: float = nan
    job_gb: float = 0.0
    """The largest sum of the proportional set sizes of all processes, divided by the number of jobs."""
    accuracy: float = nan
    parameters: str = ""
    """A hash of all final models; empty for a script."""

    def __str__(self) -> str:
        text = f"CPU {self.cpu_s:.1f} s, wall clock {self.wall_s:.1f} s, accuracy {self.accuracy:.4f}"
        text += f", parameters {self.parameters[:8]}" if self.parameters else ""
        return text + (f", {self.job_gb:.2f} GB per job" if self.job_gb else "")


def main() -> None:
    """Measure and print the ratios; exit with 1 if a goal is missed."""
    args = parse_arguments()
    print(environment())
    goals = []
    with measuring() as (folder, interrupt), chdir(folder):
        studies = {name: STUDIES[name] for name in args.cases if name != SCALING}
        checkouts = {OURS: THIS_CHECKOUT}
        for release in args.references:
            if any(release in study.max_cpu_ratios for study in studies.values()):
                given = args.release if release == LAST_RELEASE else None
                checkouts[release] = given or extract_release(release, interrupt)
        prepare(checkouts, interrupt, needs_images=args.cases != ["tutorial"])
        for name in studies:
            measured = measure_study(name, checkouts, args, interrupt)
            goals += compare(name, measured, at_once=args.at_once)
        if SCALING in args.cases:
            goals.append(measure_scaling(args, interrupt))
    judge(goals)


def parse_arguments() -> argparse.Namespace:
    """Return the options of the command line."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.studies", description=__doc__)
    cases = [*STUDIES, SCALING]
    parser.add_argument("--cases", nargs="+", choices=cases, default=cases, help="(default: all)")
    parser.add_argument(
        "--references", nargs="*", choices=RELEASES, default=[LAST_RELEASE], help="(default: the last)"
    )
    parser.add_argument("--scripts", nargs="*", choices=SCRIPTS, default=list(SCRIPTS), help="(default: all)")
    parser.add_argument("--repeats", type=int, default=3, help="of each program (default: %(default)s)")
    parser.add_argument(
        "--release", type=parse_checkout, metavar="DIR", help="the last release's sources (default: git)"
    )
    parser.add_argument(
        "--at-once",
        action="store_true",
        help="run the programs of a case at the same time, and compare only their CPU times",
    )
    args = parser.parse_args()
    check_repeats(parser, args.repeats, None)
    return args


def extract_release(release: str, interrupt: Interrupt) -> Path:
    """Write the sources of a release into a new folder, and return it."""
    sources = Path(f"release-{release}").absolute()
    sources.mkdir()
    archive = ["git", "-C", str(THIS_CHECKOUT), "archive", f"--output={sources}.tar", RELEASES[release]]
    for command in (archive, ["tar", "-xf", f"{sources}.tar", "-C", str(sources)]):
        output_of(command[0], command, interrupt, timeout_wall_s=RUN_WALL_S)
    return sources


def prepare(checkouts: Mapping[str, Path], interrupt: Interrupt, *, needs_images: bool) -> None:
    """Write the files of the studies into the current folder, and do all that happens only once on a host."""
    tutorial = (THIS_CHECKOUT / "docs" / "tutorial.md").read_text(encoding="utf-8")
    files = dict(re.findall(r"```(?:python|toml)\n# (\S+)\n(.*?)```", tutorial, re.DOTALL))
    items = {"kind": "fashion_items:data", "options": {"folder": str(data_folder() / "fashion-mnist")}}
    files |= {"fashion.toml": FASHION, "items.toml": tomli_w.dumps({"data": items})}
    for name, text in files.items():
        Path(name).write_text(text, encoding="utf-8")
    copy(SUPPORT / "fashion_items.py", ".")
    run_python(["make_data.py"], interrupt)
    if needs_images:
        run_python(["-m", "node", "--fetch", "fashion.toml"], interrupt)
    compile_sources(checkouts.values(), interrupt)


def compile_sources(checkouts: Iterable[Path], interrupt: Interrupt) -> None:
    """Write the bytecode of some checkouts, as an installation does."""
    for checkout in checkouts:
        packages = [str(checkout / name) for name in ("coordinator", "hearsay", "node", "protocol")]
        run_python(["-m", "compileall", "-q", *packages], interrupt)


def run_python(arguments: Sequence[str], interrupt: Interrupt) -> str:
    """Run Python and return its output; raises Interrupted or RunError."""
    command = [sys.executable, "-P", *arguments]
    return output_of(" ".join(arguments[:2]), command, interrupt, timeout_wall_s=RUN_WALL_S)


def measure_study(
    name: str, checkouts: Mapping[str, Path], args: argparse.Namespace, interrupt: Interrupt
) -> dict[str, list[Measurement]]:
    """Run a study with each program that it is compared with, and return the repeats of each."""
    study = STUDIES[name]
    programs = {
        program: partial(run_sweep, study, program, checkout, interrupt)
        for program, checkout in checkouts.items()
        if program in (OURS, *study.max_cpu_ratios)
    }
    if study.script_options is not None:
        programs |= {mode: partial(run_script, study, mode, interrupt) for mode in args.scripts}
    titled = {f"{name}, {TITLES[program]}": run for program, run in programs.items()}
    return dict(zip(programs, repeat(titled, args), strict=True))


def measure_scaling(args: argparse.Namespace, interrupt: Interrupt) -> Goal:
    """Compare the CPU time of a device's round on a large ring with that on a small one."""
    lengths = []
    for length in range(2):
        programs = {}
        for devices, rounds in RING_ROUNDS.items():
            study = Study(settings=f"{RING} devices={devices} rounds={rounds[length]}", max_cpu_ratios={})
            title = f"{SCALING}, {devices} devices, {rounds[length]} rounds"
            programs[title] = partial(run_sweep, study, OURS, THIS_CHECKOUT, interrupt)
        lengths.append(repeat(programs, args))
    return compare_rings(*lengths)


def repeat(
    programs: Mapping[str, Callable[[], Measurement]], args: argparse.Namespace
) -> list[list[Measurement]]:
    """Run programs in turns or at once, print each result with its title, and return the repeats of each."""
    measured = {title: list[Measurement]() for title in programs}
    groups = [list(programs)] if args.at_once else [[title] for title in programs]
    for group in in_turns(groups, args.repeats):
        with ThreadPoolExecutor(len(group)) as threads:
            for title, one in zip(group, threads.map(lambda title: programs[title](), group), strict=True):
                measured[title].append(one)
                print(f"{title}: {one}", flush=True)
    return list(measured.values())


def run_script(study: Study, mode: str, interrupt: Interrupt) -> Measurement:
    """Run a study with the plain script."""
    data = data_folder() / "fashion-mnist" if study.file == "fashion.toml" else "activity.npz"
    how = ["loop", f"--threads={len(os.sched_getaffinity(0))}"] if mode == "threads" else [mode]
    arguments = [str(SUPPORT / "plain_study.py"), *how, str(data), *(study.script_options or "").split()]
    printed = run_timed(SCRIPTS[mode], arguments, THIS_CHECKOUT, interrupt)
    answer, usage = map(json.loads, printed[-2:])
    return Measurement(usage["cpu_s"], usage["wall_s"], accuracy=answer["score_mean"])


def run_sweep(study: Study, program: str, checkout: Path, interrupt: Interrupt) -> Measurement:
    """Run a study with the sources of a checkout."""
    # Reading the memory of the 200 processes of release 0.7 would slow them.
    has_memory = study.measures_memory and program != "0.7"
    with TemporaryDirectory(dir=".") as folder:
        out = Path(folder, "sweep")
        arguments = ["-m", "coordinator", "sweep", study.file, *study.axes.split(), f"--out={out}"]
        arguments += [f"--jobs={study.jobs}", *(f"--set={setting}" for setting in study.settings.split())]
        arguments.append("--set=training.evaluate=all")  # as the scripts and earlier releases do
        printed = run_timed(f"the sweep of {checkout}", arguments, checkout, interrupt, has_memory=has_memory)
        usage = json.loads(printed[-1])
        summaries = [json.loads(file.read_bytes()) for file in out.rglob("summary.json")]
        return Measurement(
            usage["cpu_s"],
            usage["wall_s"],
            job_gb=usage["peak_bytes"] / study.jobs / 1e9,
            accuracy=fmean(summary["score_mean"] for summary in summaries),
            parameters=hash_of_parameters(out),
        )


def run_timed(
    name: str, arguments: Sequence[str], checkout: Path, interrupt: Interrupt, *, has_memory: bool = False
) -> list[str]:
    """Run Python with a checkout; return the lines of its output, and then that of `tree_usage.py`."""
    python = [sys.executable, "-P"]
    command = [*python, str(SUPPORT / "tree_usage.py"), *["--memory"] * has_memory, *python, *arguments]
    variables = os.environ | {"PYTHONPATH": str(checkout)}
    return output_of(name, command, interrupt, timeout_wall_s=STUDY_WALL_S, variables=variables).splitlines()


def hash_of_parameters(folder: Path) -> str:
    """Return a hash of all final models of a sweep, without their names and headers; empty without any."""
    hashes = []
    for file in folder.rglob("*.safetensors"):
        if "checkpoints" not in file.relative_to(folder).parts:
            content = file.read_bytes()
            header_bytes = 8 + int.from_bytes(content[:8], "little")
            hashes.append(hashlib.sha256(content[header_bytes:]).digest())
    return hashlib.sha256(b"".join(sorted(hashes))).hexdigest() if hashes else ""


def compare(name: str, measured: Mapping[str, Sequence[Measurement]], *, at_once: bool = False) -> list[Goal]:
    """Print the median ratios of this checkout to each other program, and return the goals of a study.

    at_once: whether the programs competed for the cores, so that their wall-clock times mean nothing.
    """
    study = STUDIES[name]
    ours = measured[OURS]
    goals = []
    loop_ratios = []
    for program in (one for one in measured if one != OURS):
        pairs = list(zip(ours, measured[program], strict=True))
        cpu = median(own.cpu_s / other.cpu_s for own, other in pairs)
        wall = median(own.wall_s / other.wall_s for own, other in pairs)
        ratios = f"CPU {cpu:.2f}" if at_once else f"CPU {cpu:.2f}, wall clock {wall:.2f}"
        print(f"{name}, relative to {TITLES[program]}: {ratios}")
        if program in RELEASES:
            loss = median(other.accuracy - own.accuracy for own, other in pairs)
            goals.append(
                Goal(f"{name}: accuracy below that of {program}", loss, MAX_ACCURACY_LOSS, is_required=True)
            )
            goals.append(Goal(f"{name}: CPU time over that of {program}", cpu, study.max_cpu_ratios[program]))
        elif program in ("loop", "threads"):
            loop_ratios.append(wall)
    hashes = {own.parameters for own in ours}
    unequal = len(hashes) - 1 if all(hashes) else nan
    goals.append(Goal(f"{name}: repeats with other parameters", unequal, 0, is_required=True))
    if loop_ratios and study.max_wall_ratio is not None and not at_once:
        title = f"{name}: wall-clock time over the faster loop script"
        goals.append(Goal(title, max(loop_ratios), study.max_wall_ratio))
    if study.max_job_gb is not None:
        goals.append(Goal(f"{name}: memory per job [GB]", max(one.job_gb for one in ours), study.max_job_gb))
    return goals


def compare_rings(short: Sequence[Sequence[Measurement]], long: Sequence[Sequence[Measurement]]) -> Goal:
    """Return the goal for scaling, from the repeats of the short and the long run of each ring.

    The difference of the two lengths removes the fixed cost of imports, start and final evaluation.
    """
    rounds_s = []
    for (devices, (few, many)), shorts, longs in zip(RING_ROUNDS.items(), short, long, strict=True):
        extra_s = (one.cpu_s - other.cpu_s for one, other in zip(longs, shorts, strict=True))
        rounds_s.append([one / (devices * (many - few)) for one in extra_s])
        print(f"{SCALING}, {devices} devices: {1000 * median(rounds_s[-1]):.1f} ms per device and round")
    # Noise can make a difference negative, which must not meet the goal.
    is_valid = min(map(min, rounds_s)) > 0
    ratio = median(large / small for small, large in zip(*rounds_s, strict=True)) if is_valid else nan
    title = f"{SCALING}: CPU time of a device's round among {max(RING_ROUNDS)} over {min(RING_ROUNDS)}"
    return Goal(title, ratio, MAX_SCALING_RATIO)


if __name__ == "__main__":
    main()
