"""Start-up time of 32 devices against 8, resume against start, memory: `python -m benchmarks.startup`."""

import argparse
import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from statistics import median
from time import perf_counter, time
from typing import Any

import psutil

from benchmarks.support.checkouts import THIS_CHECKOUT, add_beside
from benchmarks.support.goals import Count, Goal, Result, judge
from benchmarks.support.runs import HIDDEN, Case, environment, hearsay

LOOK_WALL_S = 0.02
MEMORY_TOLERANCE = 1.05
EXPERIMENT = """\
devices = {devices}
rounds = 1000000
[data]
kind = "synthetic"
num_features = 784
[model]
kind = "mlp"
norm = "none"
hidden = {hidden}
[training]
local_steps = 1
evaluate_every = 0
[runtime]
checkpoint_every = 10
[radio]
kind = "ideal"
"""


def main() -> None:
    """Measure and print the results, or with --json print one object."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.startup", description=__doc__)
    parser.add_argument("--repeats", type=int, default=5, help="interleaved repeats (default: %(default)s)")
    parser.add_argument("--json", action="store_true", help="print one JSON object")
    add_beside(parser, "the memory of a device")
    args = parser.parse_args()
    few, many = Case(8, "100k", 3), Case(32, "100k", 3)
    pairs = [(hearsay(few)["startup_wall_s"], hearsay(many)["startup_wall_s"]) for _ in range(args.repeats)]
    result = {
        "startup_wall_s_8": median(a for a, _ in pairs),
        "startup_wall_s_32": median(b for _, b in pairs),
        "ratio": median(b / a for a, b in pairs),
        "resume_ratio_16": median(resume_ratio(16) for _ in range(args.repeats)),
        "own_memory_mb": own_memory_mb(THIS_CHECKOUT),
        "help_wall_s": median(help_wall_s() for _ in range(args.repeats)),
    }
    if args.json:
        print(json.dumps({"environment": environment()} | result))
    else:
        print(environment())
        print(f"ready for round 1: 8 devices {result['startup_wall_s_8']:.2f} s, ", end="")
        print(f"32 devices {result['startup_wall_s_32']:.2f} s")
    goals: list[Result] = [
        Goal("start of 32 devices over that of 8", result["ratio"], 2),
        Goal("resume of 16 devices over their start, until round 1", result["resume_ratio_16"], 1.5),
        Goal("own (unshared) memory of a device in MB, 100k parameters", result["own_memory_mb"], 40),
        Goal("hearsay --help (wall s)", result["help_wall_s"], 0.5),
    ]
    if args.beside:
        beside_mb = own_memory_mb(args.beside)
        goals.append(
            Count("own memory of a device in MB", result["own_memory_mb"], beside_mb, MEMORY_TOLERANCE)
        )
    judge(goals, as_json=args.json)


def resume_ratio(devices: int) -> float:
    """Kill all processes of a run; return the time to resume it, over the time that its start took."""
    with tempfile.TemporaryDirectory() as folder:
        out = Path(folder) / "run"
        with running("run", write_experiment(folder, devices), "--out", out) as run:
            start_s = _time_until(out, "started", run)
            pids_after_round(out, 20, run)
        with running("resume", out) as run:
            return _time_until(out, "resumed", run) / start_s


def own_memory_mb(checkout: Path) -> float:
    """Return the largest unshared memory (USS) among 8 devices that train [MB]."""
    with tempfile.TemporaryDirectory() as folder:
        out = Path(folder) / "run"
        with running("run", write_experiment(folder, 8), "--out", out, checkout=checkout) as run:
            pids = pids_after_round(out, 50, run)
            return max(psutil.Process(pid).memory_full_info().uss for pid in pids) / 1e6


def help_wall_s() -> float:
    """Return the seconds that `hearsay --help` takes."""
    began_s = perf_counter()
    subprocess.run([sys.executable, "-m", "coordinator", "--help"], stdout=subprocess.DEVNULL, check=True)
    return perf_counter() - began_s


def write_experiment(folder: str, devices: int) -> Path:
    """Write an experiment that does not end by itself."""
    file = Path(folder) / "benchmark.toml"
    file.write_text(EXPERIMENT.format(devices=devices, hidden=HIDDEN["100k"]), encoding="utf-8")
    return file


@contextmanager
def running(*arguments: str | Path, checkout: Path = THIS_CHECKOUT) -> "Iterator[subprocess.Popen[bytes]]":
    """Run a command of hearsay, and kill it with all its devices at the end."""
    command = [sys.executable, "-P", "-m", "coordinator", *map(str, arguments), "--json"]
    variables = os.environ | {"PYTHONPATH": str(checkout)}
    run = subprocess.Popen(command, env=variables, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    try:
        yield run
    finally:
        family = [*psutil.Process(run.pid).children(recursive=True), psutil.Process(run.pid)]
        for process in family:
            process.kill()
        run.wait()
        psutil.wait_procs(family)


def _time_until(out: Path, kind: str, run: "subprocess.Popen[bytes]") -> float:
    """Wait for an event of a kind; return how long that took since the last call of `running` [s]."""
    begun_s = psutil.Process(run.pid).create_time()
    while all(event["kind"] != kind for event in _events(out, run)):
        pass
    return time() - begun_s


def pids_after_round(out: Path, round_: int, run: "subprocess.Popen[bytes]") -> list[int]:
    """Wait for a report of a round; return the process ids of the devices."""
    while True:
        events = _events(out, run)
        if any(event["kind"] == "report" and event["round"] >= round_ for event in events):
            return next(list(event["pids"]) for event in events if event["kind"] == "started")


def _events(out: Path, run: "subprocess.Popen[bytes]") -> list[dict[str, Any]]:
    """Look into the log after a short time."""
    with suppress(subprocess.TimeoutExpired):
        run.wait(LOOK_WALL_S)
        raise SystemExit("the run ended before it could be measured")
    log = out / "events.jsonl"
    lines = log.read_text().split("\n")[:-1] if log.exists() else []
    return [json.loads(line) for line in lines]


if __name__ == "__main__":
    main()
