"""Whole sweeps against release 0.7 and a researcher's own scripts: `python -m benchmarks.studies`.

All processes of a command count, also its fork server. Fashion-MNIST is downloaded if it is missing.
"""

import argparse
import ctypes
import hashlib
import json
import os
import re
import resource
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import chdir, contextmanager, nullcontext, suppress
from dataclasses import dataclass
from math import nan
from pathlib import Path
from shutil import rmtree
from statistics import fmean, median
from threading import Event, Thread
from time import monotonic

import psutil

from benchmarks.support.checkouts import THIS_CHECKOUT, check_repeats, in_turns, parse_checkout, run_command
from benchmarks.support.goals import Goal, judge
from benchmarks.support.measuring import measuring
from benchmarks.support.runs import RUN_WALL_S, environment
from coordinator.control.interrupt import Interrupt
from hearsay.cli.bench.program import output_of
from node.workloads.images.files import data_folder

RELEASE_COMMIT = "aaff08b5"
"""Release 0.7. The goals are relative to it, so it stays when the Makefile's `RELEASE` moves on."""
SCRIPT = Path(__file__).resolve().parent / "support" / "plain_study.py"
RELEASE = "release 0.7"
OURS = "this checkout"
SCRIPTS = {"loop": "loop script", "vmap": "vmap script"}
JOBS = 2
LOOK_WALL_S = 0.5
PR_SET_CHILD_SUBREAPER = 36
FASHION = '[data]\nkind = "fashion_mnist"\npartition = "dirichlet"\n'


@dataclass(frozen=True, kw_only=True)
class Study:
    """A sweep, the same study as options of the script, and its goals."""

    file: str = "fashion.toml"
    axes: str = "seed=1:2"
    settings: str = ""
    script_options: str = ""
    max_cpu_ratio: float
    """Relative to release 0.7."""
    max_wall_ratio: float = 1.0
    """Relative to the loop script."""
    max_job_gb: float | None = None
    """None: memory is not measured."""


STUDIES = {
    "tutorial": Study(file="activity.toml", axes="radio.packet_loss=0:0.8:0.2 seed=1:3", max_cpu_ratio=0.45),
    "perceptron": Study(
        settings="model.kind=mlp devices=20 rounds=20 radio.kind=digital",
        script_options="--model=mlp --devices=20 --rounds=20",
        max_cpu_ratio=0.42,
    ),
    "cnn": Study(
        settings="model.kind=cnn devices=20 rounds=3 radio.kind=digital data.max_test_samples=1000",
        script_options="--model=cnn --devices=20 --rounds=3 --test-samples=1000",
        max_cpu_ratio=0.55,
    ),
    "clients": Study(
        settings="model.kind=mlp devices=101 rounds=10 method=fedavg aggregation.server_trains=false",
        script_options="--model=mlp --devices=100 --rounds=10 --server",
        max_cpu_ratio=0.38,
        max_wall_ratio=1.2,
        max_job_gb=1.5,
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
    # The fork server outlives its command, and its CPU time counts only for the process that reaps it.
    ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
    goals = []
    with measuring() as (folder, interrupt), chdir(folder):
        checkouts = {RELEASE: args.release or extract_release(interrupt), OURS: THIS_CHECKOUT}
        prepare([STUDIES[name] for name in args.cases], checkouts, interrupt)
        for name in args.cases:
            programs = [*checkouts, *args.scripts]
            measured = {program: list[Measurement]() for program in programs}
            for program in in_turns(programs, args.repeats):
                if program in SCRIPTS:
                    one = run_script(STUDIES[name], program, interrupt)
                else:
                    one = run_sweep(STUDIES[name], checkouts[program], interrupt)
                measured[program].append(one)
                print(f"{name}, {SCRIPTS.get(program, program)}: {one}", flush=True)
            goals += compare(name, measured)
    judge(goals)


def parse_arguments() -> argparse.Namespace:
    """Return the options of the command line."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.studies", description=__doc__)
    parser.add_argument("--cases", nargs="+", choices=STUDIES, default=list(STUDIES), help="(default: all)")
    parser.add_argument(
        "--scripts", nargs="*", choices=SCRIPTS, default=list(SCRIPTS), help="(default: both)"
    )
    parser.add_argument("--repeats", type=int, default=3, help="of each program (default: %(default)s)")
    parser.add_argument(
        "--release", type=parse_checkout, metavar="DIR", help="the sources of release 0.7 (default: from git)"
    )
    args = parser.parse_args()
    check_repeats(parser, args.repeats, None)
    return args


def extract_release(interrupt: Interrupt) -> Path:
    """Write the sources of release 0.7 into a new folder, and return it."""
    sources = Path("release").absolute()
    sources.mkdir()
    archive = ["git", "-C", str(THIS_CHECKOUT), "archive", f"--output={sources}.tar", RELEASE_COMMIT]
    for command in (archive, ["tar", "-xf", f"{sources}.tar", "-C", str(sources)]):
        output_of(command[0], command, interrupt, timeout_wall_s=RUN_WALL_S)
    return sources


def prepare(studies: Sequence[Study], checkouts: Mapping[str, Path], interrupt: Interrupt) -> None:
    """Write the files of the studies into the current folder, and do all that happens only once on a host."""
    tutorial = (THIS_CHECKOUT / "docs" / "tutorial.md").read_text(encoding="utf-8")
    files = dict(re.findall(r"```(?:python|toml)\n# (\S+)\n(.*?)```", tutorial, re.DOTALL))
    for name, text in (files | {"fashion.toml": FASHION}).items():
        Path(name).write_text(text, encoding="utf-8")
    run_python(["make_data.py"], interrupt)
    for file in {study.file for study in studies}:
        run_python(["-m", "node", "--fetch", file], interrupt)
    for checkout in checkouts.values():
        packages = [str(checkout / name) for name in ("coordinator", "hearsay", "node", "protocol")]
        run_python(["-m", "compileall", "-q", *packages], interrupt)


def run_python(arguments: Sequence[str], interrupt: Interrupt) -> str:
    """Run Python and return its output; raises Interrupted or RunError."""
    command = [sys.executable, "-P", *arguments]
    return output_of(" ".join(arguments[:2]), command, interrupt, timeout_wall_s=RUN_WALL_S)


def run_script(study: Study, mode: str, interrupt: Interrupt) -> Measurement:
    """Run a study with the plain script."""
    data = data_folder() / "fashion-mnist" if study.file == "fashion.toml" else "activity.npz"
    with timed() as measurement:
        answer = run_python([str(SCRIPT), mode, str(data), *study.script_options.split()], interrupt)
    measurement.accuracy = json.loads(answer)["score_mean"]
    return measurement


def run_sweep(study: Study, checkout: Path, interrupt: Interrupt) -> Measurement:
    """Run a study with the sources of a checkout."""
    out = Path("sweep")
    arguments = ["sweep", study.file, *study.axes.split(), f"--jobs={JOBS}", f"--out={out}"]
    arguments += [f"--set={setting}" for setting in study.settings.split()]
    # Reading the memory of the release's 200 processes would slow them.
    has_memory = study.max_job_gb is not None and checkout == THIS_CHECKOUT
    with timed() as measurement, watching_memory(measurement) if has_memory else nullcontext():
        run_command(checkout, arguments, interrupt)
    summaries = [json.loads(file.read_bytes()) for file in out.rglob("summary.json")]
    measurement.accuracy = fmean(summary["score_mean"] for summary in summaries)
    measurement.parameters = hash_of_parameters(out)
    rmtree(out)
    return measurement


@contextmanager
def timed() -> Iterator[Measurement]:
    """Yield a measurement that gets its times once all processes of the context have ended."""
    measurement = Measurement()
    before_s = _reaped_cpu_s()
    began_s = monotonic()
    yield measurement
    with suppress(ChildProcessError):
        while True:
            os.wait()
    measurement.wall_s = monotonic() - began_s
    measurement.cpu_s = _reaped_cpu_s() - before_s


@contextmanager
def watching_memory(measurement: Measurement) -> Iterator[None]:
    """Record the peak memory of all descendants of this process."""
    has_ended = Event()

    def watch() -> None:
        while not has_ended.wait(LOOK_WALL_S):
            total_bytes = 0
            for process in psutil.Process().children(recursive=True):
                with suppress(psutil.Error):
                    total_bytes += process.memory_full_info().pss
            measurement.job_gb = max(measurement.job_gb, total_bytes / JOBS / 1e9)

    thread = Thread(target=watch)
    thread.start()
    try:
        yield
    finally:
        has_ended.set()
        thread.join()


def hash_of_parameters(folder: Path) -> str:
    """Return a hash of all final models of a sweep, without their names and headers; empty without any."""
    hashes = []
    for file in folder.rglob("*.safetensors"):
        if "checkpoints" not in file.relative_to(folder).parts:
            content = file.read_bytes()
            header_bytes = 8 + int.from_bytes(content[:8], "little")
            hashes.append(hashlib.sha256(content[header_bytes:]).digest())
    return hashlib.sha256(b"".join(sorted(hashes))).hexdigest() if hashes else ""


def compare(name: str, measured: Mapping[str, Sequence[Measurement]]) -> list[Goal]:
    """Print the median ratios of this checkout to each other program, and return the goals of a study."""
    study = STUDIES[name]
    ours = measured[OURS]
    goals = []
    for program in (one for one in measured if one != OURS):
        pairs = list(zip(ours, measured[program], strict=True))
        cpu = median(own.cpu_s / other.cpu_s for own, other in pairs)
        wall = median(own.wall_s / other.wall_s for own, other in pairs)
        print(f"{name}, relative to {SCRIPTS.get(program, program)}: CPU {cpu:.2f}, wall clock {wall:.2f}")
        if program == RELEASE:
            unequal = sum(not own.parameters or own.parameters != other.parameters for own, other in pairs)
            goals.append(Goal(f"{name}: sweeps with other parameters than 0.7", unequal, 0, is_required=True))
            goals.append(Goal(f"{name}: CPU time over that of 0.7", cpu, study.max_cpu_ratio))
        elif program == "loop":
            goals.append(Goal(f"{name}: wall-clock time over the loop script", wall, study.max_wall_ratio))
    if study.max_job_gb is not None:
        goals.append(Goal(f"{name}: memory per job [GB]", max(one.job_gb for one in ours), study.max_job_gb))
    return goals


def _reaped_cpu_s() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


if __name__ == "__main__":
    main()
