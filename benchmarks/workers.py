"""CPU time of whole runs in workers against a hand-written script: `python -m benchmarks.workers`.

The runs take turns of a second, so that changes of the machine's speed affect them alike. The benchmark also
measures memory and CPU time of 1,000 devices. Fashion-MNIST is downloaded if it is missing.
"""

import argparse
import ctypes
import json
import os
import resource
import sys
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from math import isnan, nan
from pathlib import Path
from statistics import linear_regression
from tempfile import TemporaryDirectory, TemporaryFile, mkdtemp
from typing import NamedTuple

import psutil

from benchmarks.support.goals import Goal, judge
from benchmarks.support.runs import environment
from benchmarks.support.side_by_side import cpu_s, family, stopped
from coordinator.launch.describe import fetch
from node.workloads.images.files import data_folder
from protocol.experiment.files.toml_file import load

SCRIPT = Path(__file__).parent / "support" / "hand_written.py"
FEW, MANY = 64, 1000
LIMITS = {"mlp": 1.5, "cnn": 1.1}
"""CPU time of a run over that of the loop script."""
MAX_MEMORY_GB, MAX_GROWTH = 4.0, 1.2
LOOK_WALL_S = 1.0
STEADY = 0.2, 0.9
"""Part of the reports over which rounds are measured."""
PR_SET_CHILD_SUBREAPER = 36
EXPERIMENT = """\
method = "dpsgd"
[data]
kind = "fashion_mnist"
[training]
learning_rate = 0.05
evaluate = "mean"
evaluate_every = 10
[radio]
kind = "ideal"
[resources]
gpus = "none"
devices_per_process = "auto"
"""


@dataclass(frozen=True)
class Cost:
    """What all processes of a command took, and the mean accuracy of its devices."""

    cpu_s: float
    memory_gb: float
    """Largest sum of proportional set sizes."""
    accuracy: float
    each_s: float
    """CPU time per device and round amid a run of Hearsay."""

    def __str__(self) -> str:
        each = "" if isnan(self.each_s) else f", {1000 * self.each_s:.2f} ms per device and round"
        return f"{self.cpu_s:.1f} CPU seconds{each}, accuracy {self.accuracy:.3f}"


class Sample(NamedTuple):
    """Totals of the running processes, and of their event log."""

    cpu_s: float
    memory_bytes: int
    num_reports: int


class Job(NamedTuple):
    """Arguments for Python, and the event log that it writes, if any."""

    arguments: Sequence[str]
    log: Path | None = None


class Started:
    """The process of a job, and what has been measured of it."""

    def __init__(self, job: Job, stack: ExitStack) -> None:
        self._job, self.samples = job, [Sample(0.0, 0, 0)]
        self._answer, self._errors = (stack.enter_context(TemporaryFile("w+")) for _ in range(2))  # noqa: SIM115
        command = [sys.executable, "-P", *job.arguments]
        self.process = stack.enter_context(psutil.Popen(command, stdout=self._answer, stderr=self._errors))

    def sample(self) -> None:
        """Add the totals so far to the samples."""
        log, memory_bytes = self._job.log, 0
        for process in family(self.process):
            with suppress(psutil.Error):
                memory_bytes += process.memory_full_info().pss
        num_reports = log.read_bytes().count(b'{"kind":"report"') if log and log.exists() else 0
        self.samples.append(Sample(cpu_s(self.process), memory_bytes, num_reports))

    def cost(self, total_cpu_s: float) -> Cost:
        """Return the cost of the job once it has ended; exit if it has failed."""
        self._answer.seek(0)
        self._errors.seek(0)
        if self.process.returncode:
            raise SystemExit(f"{' '.join(self._job.arguments)}\n{self._errors.read()}")
        memory_gb = max(one.memory_bytes for one in self.samples) / 1e9
        return Cost(total_cpu_s, memory_gb, json.load(self._answer)["score_mean"], _each_s(self.samples))


def main() -> None:
    """Measure and print the ratios; exit with 1 if one exceeds its limit."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.workers", description=__doc__)
    parser.add_argument("--rounds", type=int, default=100, help="of each run (default: %(default)s)")
    parser.add_argument("--only", choices=[*LIMITS, "many"], help="measure one of the three goals")
    args = parser.parse_args()
    print(environment())
    # The fork server outlives its coordinator, and its CPU time counts only for the process that reaps it.
    ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
    goals = []
    with TemporaryDirectory() as folder:
        file = Path(folder, "workers.toml")
        file.write_text(EXPERIMENT, encoding="utf-8")
        fetch(load(file))
        for model in (one for one in LIMITS if args.only in (None, one)):
            goals.append(of_model(file, model, args.rounds))
        if args.only in (None, "many"):
            goals += of_many(file, args.rounds)
    judge(goals)


def of_model(file: Path, model: str, rounds: int) -> Goal:
    """Compare a run with the hand-written scripts; they share pages, so their memory is not shown."""
    data = str(data_folder() / "fashion-mnist")
    scripts = [Job([str(SCRIPT), data, model, mode, str(FEW), str(rounds)]) for mode in ("loop", "vmap")]
    loop, at_once, ours = costs = costs_of([*scripts, in_workers(file, model, FEW, rounds)])
    for name, cost in zip(("loop script", "vmap script", "Hearsay"), costs, strict=True):
        print(f"{model}, {name}: {cost}")
    print(f"{model}: Hearsay over the vmap script {ours.cpu_s / at_once.cpu_s:.2f}")
    return Goal(f"{model}: CPU time over the loop script", ours.cpu_s / loop.cpu_s, LIMITS[model])


def of_many(file: Path, rounds: int) -> list[Goal]:
    """Compare the rounds of many devices with those of few; a small test set saves 1,000 long evaluations."""
    costs = []
    for devices, number in ((FEW, rounds), (MANY, max(10, rounds // 5))):
        costs += costs_of([in_workers(file, "mlp", devices, number, "data.max_test_samples=500")])
        print(f"mlp, {devices} devices, {number} rounds: {costs[-1]}, {costs[-1].memory_gb:.2f} GB")
    few, many = costs
    return [
        Goal(f"memory of {MANY} devices [GB]", many.memory_gb, MAX_MEMORY_GB),
        Goal(f"CPU time per device and round, {MANY} over {FEW}", many.each_s / few.each_s, MAX_GROWTH),
    ]


def in_workers(file: Path, model: str, devices: int, rounds: int, *more: str) -> Job:
    """Return a run of Hearsay with the script's model; like the script, it draws no figure."""
    settings = f"model.kind={SCRIPT}:{model}", f"devices={devices}", f"rounds={rounds}", *more
    out = Path(mkdtemp(dir=file.parent))
    words = ["-m", "coordinator", "run", str(file), "--json", "--no-figure", f"--out={out}"]
    return Job([*words, *(f"--set={setting}" for setting in settings)], out / "events.jsonl")


def costs_of(jobs: Sequence[Job]) -> list[Cost]:
    """Run jobs in turns until all their processes have ended; that with the least CPU time goes next."""
    costs: dict[Started, Cost] = {}
    with ExitStack() as stack:
        started = [Started(job, stack) for job in jobs]
        others = set(psutil.Process().children())  # the fork server of the download lives on, too
        while left := [one for one in started if one not in costs]:
            chosen = min(left, key=lambda one: one.samples[-1].cpu_s)
            with stopped([one.process for one in left if one is not chosen]):
                before_s = _reaped_cpu_s()
                try:
                    chosen.process.wait(LOOK_WALL_S)
                except psutil.TimeoutExpired:
                    chosen.sample()
                    continue
                while orphans := set(psutil.Process().children()) - others:
                    os.waitpid(orphans.pop().pid, 0)
                costs[chosen] = chosen.cost(_reaped_cpu_s() - before_s)
    return [costs[one] for one in started]


def _each_s(samples: Sequence[Sample]) -> float:
    """Return the slope of CPU time over reports, without the first and last rounds; NaN without reports."""
    total = max(one.num_reports for one in samples)
    steady = [one for one in samples if STEADY[0] * total < one.num_reports < STEADY[1] * total]
    if len({one.num_reports for one in steady}) < 2:
        return nan
    return linear_regression([one.num_reports for one in steady], [one.cpu_s for one in steady]).slope


def _reaped_cpu_s() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


if __name__ == "__main__":
    main()
