"""An exact mean along a tree against Flower's FedAvg: `make flower`, then `python -m benchmarks.flower`.

Both train the same model with one SGD step of 32 samples a round, in one process for each device, and do not
evaluate. Hearsay's devices form a complete graph with an ideal radio and use keys; Flower's use plain gRPC.
"""

import argparse
import json
import os
import sys
import tempfile
from copy import deepcopy
from pathlib import Path
from statistics import median

from benchmarks.goals import Goal, judge
from benchmarks.measuring import measuring
from benchmarks.runs import RUN_WALL_S, TREE, environment
from coordinator.control.interrupt import Interrupt
from hearsay.cli.bench.cases import WARMUP_ROUNDS, Case, settings
from hearsay.cli.bench.measure import measure_run
from hearsay.cli.bench.program import output_of
from hearsay.cli.bench.record import Times
from hearsay.cli.bench.rounds import SHOWN_STAGES
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.overrides import with_overrides

DEVICES = 8
GOALS = {"100k": 0.6, "1.6M": 0.25}
"""Largest ratio of the median round to Flower's, by model size."""
FLOWER_PYTHON = Path(sys.prefix) / "flower" / "bin" / "python"
OFFLINE = {"FLWR_TELEMETRY_ENABLED": "0", "FLWR_DISABLE_UPDATE_CHECK": "1", "no_grpc_proxy": "127.0.0.1"}
"""Variables with which Flower contacts no other host."""


def main() -> None:
    """Measure both in turn and print the ratios; exit with 1 if one misses its goal."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.flower", description=__doc__)
    parser.add_argument("--params", choices=tuple(GOALS), help="model size (default: both)")
    parser.add_argument("--rounds", type=int, default=40, help="rounds after the warm-up (default: 40)")
    parser.add_argument("--repeats", type=int, default=3, help="interleaved repeats (default: 3)")
    parser.add_argument(
        "--set", action="append", default=[], metavar="KEY=VALUE", help="change a setting of Hearsay's runs"
    )
    parser.add_argument("--python", type=Path, default=FLOWER_PYTHON, help="Python of Flower's environment")
    args = parser.parse_args()
    if args.rounds < 2 or args.repeats < 1:
        parser.error("--rounds must be 2 or more, --repeats 1 or more")
    with measuring() as (folder, interrupt):
        if not args.python.exists():
            raise BadInput(f"{args.python}: not found; install Flower with make flower")
        trees = {
            params: tree_experiment(params, WARMUP_ROUNDS + args.rounds, args.set)
            for params in ([args.params] if args.params else GOALS)
        }
        print(environment())
        goals = []
        for params, tree in trees.items():
            ratios = []
            for repeat in range(args.repeats):
                theirs_s = flower_wall_s(args.python, params, tree, interrupt)
                measured = measure_run(tree, folder, repeat=repeat, interrupt=interrupt)
                ours = measured.measurement.all_devices
                print(f"{params}: Flower {1e3 * theirs_s:.1f} ms, tree {_described(ours)}", flush=True)
                ratios.append(ours.round.p50 / theirs_s)
            name = f"tree over Flower's FedAvg, {tree.devices} devices, {params}"
            goals.append(Goal(name, median(ratios), GOALS[params]))
    judge(goals)


def tree_experiment(params: str, rounds: int, overrides: list[str]) -> Experiment:
    """Return the case of `hearsay bench latency` with a tree instead of gossip; raises BadInput."""
    case = Case(devices=DEVICES, params=params, transport="zmq", radio="ideal")
    table = deepcopy(settings(case, rounds) | TREE)
    return with_overrides(table, overrides, source="benchmarks.flower")


def flower_wall_s(python: Path, params: str, like: Experiment, interrupt: Interrupt) -> float:
    """Run Flower with the devices and rounds of an experiment; return its median round after the warm-up."""
    command = [str(python), "-m", "benchmarks.flower_peer", f"--params={params}"]
    command += [f"--devices={like.devices}", f"--rounds={like.rounds}"]
    with tempfile.TemporaryDirectory() as home:
        variables = os.environ | OFFLINE | {"FLWR_HOME": home, "PYTHONPATH": str(Path(__file__).parents[1])}
        answer = output_of("Flower", command, interrupt, timeout_wall_s=RUN_WALL_S, variables=variables)
    return float(median(json.loads(answer)[WARMUP_ROUNDS:]))


def _described(times: Times) -> str:
    stages = ", ".join(f"{stage} {1e3 * times.stages[stage].p50:.1f}" for stage in SHOWN_STAGES)
    return f"{1e3 * times.round.p50:.1f} ms ({stages})"


if __name__ == "__main__":
    main()
