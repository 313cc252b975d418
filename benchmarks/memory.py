"""Predicted and measured peak memory of a device of the built-in trainer: `python -m benchmarks.memory`.

Each case is a run of three processes on Linux. The figure is the largest resident set of any of them.
"""

import argparse
import re
import sys
import warnings
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from threading import Event

import psutil

import hearsay
from benchmarks.support.goals import Goal, judge
from coordinator.launch.resources.footprint import MIB, footprint
from node.commands.survey import survey
from protocol.host.threads import start_thread

COMMON = {
    "devices": 3,
    "rounds": 3,
    "method": "dpsgd",
    "radio.kind": "ideal",
    "resources.gpus": "none",
    "resources.devices_per_process": 1,
    "training.local_steps": 1,
    "runtime.liveness_wall_s": 300,
}
WIDE = {
    "model.kind": "mlp",
    "model.hidden": [2048] * 7,
    "training.batch_size": 4,
    "data.kind": "synthetic",
    "data.num_samples": 100,
    "data.partition": "iid",
}
"""25 million parameters."""
METHODS = (
    "dpsgd",
    "exact_diffusion",
    "two_bits",
    "gradient_tracking",
    "diloco",
    "fedavg",
    "fedadam",
    "scaffold",
    "push_sum",
    "quasi_global",
)
CASES: dict[str, Mapping[str, object]] = {
    **{name: WIDE | {"method": name} for name in METHODS},
    "adamw": WIDE | {"training.optimiser": "adamw"},
    **{
        f"digital_{name}": WIDE | {"method": name, "radio.kind": "digital"}
        for name in ("dpsgd", "diloco", "fedavg")
    },
    "activations": WIDE
    | {
        "model.hidden": [64] * 16,
        "training.batch_size": 40_000,
        "data.num_samples": 160_000,
        "data.num_features": 8,
        "rounds": 2,
    },
    "transformer": {"model.kind": "vit", "training.batch_size": 400, "data.partition": "iid", "rounds": 2},
}


def measure(settings: Mapping[str, object]) -> tuple[int, int]:
    """Run an experiment, and return the predicted and the measured bytes."""
    peaks, has_ended = dict[int, int](), Event()

    def watch() -> None:
        while not has_ended.wait(0.25):
            for child in psutil.Process().children(recursive=True):
                with suppress(OSError):
                    if found := re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{child.pid}/status").read_text()):
                        peaks[child.pid] = 1024 * int(found[1])

    start_thread("peaks", watch)
    with TemporaryDirectory() as folder, warnings.catch_warnings(action="ignore"):
        try:
            run = hearsay.run({}, {**COMMON, **settings}, out=Path(folder, "run"), progress=False)
        finally:
            has_ended.set()
        predicted = footprint(run.experiment, survey(run.experiment)).peak_bytes
        return predicted, max(peaks[pid] for pid in run.history.started.pids)


def main() -> None:
    """Measure the cases, and exit with 1 if a prediction is off by more than a fifth."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--cases", nargs="+", choices=CASES, default=CASES)
    goals = []
    for name in parser.parse_args().cases:
        predicted, measured = measure(CASES[name])
        sys.stderr.write(f"{name}: {predicted // MIB} MiB predicted, {measured // MIB} measured\n")
        goals.append(Goal(f"relative error, {name}", abs(predicted / measured - 1), 0.2))
    judge(goals)


if __name__ == "__main__":
    main()
