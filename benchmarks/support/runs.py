"""Starts `hearsay run` as a separate process for the benchmarks."""

import json
import os
import platform
import subprocess
import sys
import tempfile
from dataclasses import dataclass
from pathlib import Path

from protocol.experiment.files.custom_options import Table

HIDDEN = {"100k": "[126]", "1.6M": "[1000, 800]"}
"""Hidden layers of the multilayer perceptrons 784-126-10 and 784-1000-800-10, as in `node.bench.baseline`."""
RUN_WALL_S = 600
TREE: Table = {"graph": {"kind": "complete"}, "aggregation": {"kind": "tree"}, "radio": {"kind": "ideal"}}
"""Sections that turn a case of `hearsay bench latency` into an exact mean along a tree."""


@dataclass(frozen=True)
class Case:
    """A ring of devices; each takes one local step with a batch of 32 per round, without evaluation."""

    devices: int
    params: str
    rounds: int


def hearsay(case: Case, *overrides: str) -> dict[str, float]:
    """Run a case over an ideal channel, unless overrides say otherwise; return its summary."""
    return run("", *settings(case), *overrides)


def settings(case: Case) -> tuple[str, ...]:
    """Return the settings of a case over an ideal channel, as `--set` takes them."""
    return (
        f"devices={case.devices}",
        f"rounds={case.rounds}",
        "data.kind=synthetic",
        "data.num_features=784",
        f"data.num_samples={max(2000, 64 * case.devices)}",
        "model.kind=mlp",
        "model.norm=none",
        f"model.hidden={HIDDEN[case.params]}",
        "training.local_steps=1",
        "training.evaluate_every=0",
        "graph.kind=ring",
        "radio.kind=ideal",
    )


def run(text: str, *overrides: str) -> dict[str, float]:
    """Run an experiment that is given as TOML; return its summary."""
    with tempfile.TemporaryDirectory() as folder:
        file = Path(folder) / "benchmark.toml"
        file.write_text(text, encoding="utf-8")
        command = [sys.executable, "-m", "coordinator", "run", str(file), "--json"]
        command += ["--out", str(Path(folder) / "run")]
        return _json_of(command + [part for setting in overrides for part in ("--set", setting)])


def environment() -> str:
    """Describe the machine: cores, load, Python version and architecture."""
    load = os.getloadavg()[0]
    return (
        f"{os.cpu_count()} cores, load {load:.1f}, Python {platform.python_version()}, {platform.machine()}"
    )


def _json_of(command: list[str]) -> dict[str, float]:
    done = subprocess.run(command, capture_output=True, text=True, timeout=RUN_WALL_S, check=False)
    if done.returncode:
        raise SystemExit(f"{' '.join(command)}\n{done.stderr}")
    answer: dict[str, float] = json.loads(done.stdout)
    return answer
