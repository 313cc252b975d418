"""Hearsay against Flower's FedAvg: `make flower`, then `python -m benchmarks.flower`.

Eight clients train the same model with one SGD step of 32 samples a round, each in a process of its own, and
do not evaluate. Hearsay's FedAvg over TCP is the closest match: like Flower's, it has a server that does not
train. Hearsay also runs with shared memory, and along a tree. It uses an ideal radio and keys, and Flower
does not encrypt. The benchmark runs in a network namespace whose only interface is loopback.
"""

import argparse
import json
import os
import sys
from copy import deepcopy
from pathlib import Path
from statistics import mean, median

from benchmarks.support.goals import Goal, judge
from benchmarks.support.loopback import isolate
from benchmarks.support.measuring import measuring
from benchmarks.support.runs import RUN_WALL_S, TREE, environment
from coordinator.control.interrupt import Interrupt
from hearsay.bench.cases import WARMUP_ROUNDS, Case, settings
from hearsay.bench.measure import measure_run
from hearsay.bench.program import output_of
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.custom_options import Table
from protocol.experiment.files.overrides import with_overrides

CLIENTS = 8
GOALS = {"100k": 0.6, "1.6M": 0.25}
"""Largest ratio of the tree's median round to that of Flower's `start_server`, by model size."""
FLOWER_PYTHON = Path(sys.prefix) / "flower" / "bin" / "python"
OFFLINE = {"FLWR_TELEMETRY_ENABLED": "0", "FLWR_DISABLE_UPDATE_CHECK": "1", "no_grpc_proxy": "127.0.0.1"}
"""Variables with which Flower contacts no other host."""
SERVER: Table = {"aggregation": {"kind": "server", "server_trains": False}, "radio": {"kind": "ideal"}}
OVER_TCP = "FedAvg over TCP"
ALONG_TREE = "tree in shared memory"


def main() -> None:
    """Measure all in turn and print the ratios; exit with 1 if one misses its goal."""
    args = _arguments()
    goals = []
    with measuring() as (folder, interrupt):
        sizes = {
            params: experiments(params, WARMUP_ROUNDS + args.rounds, args.set)
            for params in ([args.params] if args.params else GOALS)
        }
        print(environment())
        for params, ours in sizes.items():
            ratios = _compare(args, params, ours, folder, interrupt)
            name = f"tree over Flower's FedAvg, {ours[ALONG_TREE].devices} devices, {params}"
            goals.append(Goal(name, ratios[ALONG_TREE], GOALS[params]))
    judge(goals)


def experiments(params: str, rounds: int, overrides: list[str]) -> dict[str, Experiment]:
    """Return the case of `hearsay bench latency` with a server and with a tree; raises BadInput."""

    def changed(transport: str, sections: Table, *more: str) -> Experiment:
        table = settings(Case(devices=CLIENTS, params=params, transport=transport, radio="ideal"), rounds)
        del table["graph"]
        return with_overrides(deepcopy(table | sections), [*overrides, *more], source="benchmarks.flower")

    tree = changed("zmq", TREE)
    with_server = f"devices={1 + tree.devices}"
    return {
        OVER_TCP: changed("tcp", SERVER, with_server),
        "FedAvg in shared memory": changed("zmq", SERVER, with_server),
        ALONG_TREE: tree,
    }


def _compare(
    args: argparse.Namespace, params: str, ours: dict[str, Experiment], folder: Path, interrupt: Interrupt
) -> dict[str, float]:
    """Print all times of a model size; return the ratios of Hearsay's rounds to those of `start_server`."""

    def flower(program: str, rounds: int) -> str:
        command = [str(args.python), "-m", f"benchmarks.support.{program}", f"--params={params}"]
        command += [f"--devices={ours[ALONG_TREE].devices}", f"--rounds={rounds}"]
        variables = os.environ | OFFLINE | {"PYTHONPATH": str(Path(__file__).parents[1])}
        variables |= {"FLWR_HOME": str(folder), "TMPDIR": str(folder)}
        return output_of("Flower", command, interrupt, timeout_wall_s=RUN_WALL_S, variables=variables)

    theirs_s = []
    ours_s: dict[str, list[float]] = {name: [] for name in ours}
    for repeat in range(args.repeats):
        rounds_s = json.loads(flower("flower_peer", ours[ALONG_TREE].rounds))[WARMUP_ROUNDS:]
        theirs_s.append(median(rounds_s))
        _print_round(f"{params}, Flower's start_server", median(rounds_s), mean(rounds_s))
        for name, experiment in ours.items():
            measured = measure_run(experiment, folder, repeat=repeat, interrupt=interrupt).measurement
            timed = measured.all_devices if name == ALONG_TREE else measured.each_device[0]
            ours_s[name].append(timed.round.p50)
            _print_round(f"{params}, {name}", timed.round.p50, measured.period_wall_s)
    ratios = {}
    for name, repeats_s in ours_s.items():
        ratios[name] = median(own_s / other_s for own_s, other_s in zip(repeats_s, theirs_s, strict=True))
        print(
            f"{params}, {name}: {ratios[name]:.2f} times start_server "
            f"({1e3 * median(repeats_s):.1f} ms against {1e3 * median(theirs_s):.1f} ms)",
            flush=True,
        )
    if args.superlink_rounds:
        # The first round also waits for the SuperNodes to start, and installs the app.
        rounds = json.loads(flower("flower_superlink", 1 + args.superlink_rounds))[1:]
        wall_s = median(one["wall_s"] for one in rounds)
        start_cpu_s = median(one["start_cpu_s"] for one in rounds)
        print(f"{params}, Flower's SuperLink: median {wall_s:.1f} s")
        print(f"{params}, start of each client's process in each round: {start_cpu_s:.1f} s of CPU time")
        print(f"{params}, {OVER_TCP}: {median(ours_s[OVER_TCP]) / wall_s:.2g} times SuperLink", flush=True)
    return ratios


def _print_round(name: str, median_s: float, mean_s: float) -> None:
    print(f"{name}: median {1e3 * median_s:.1f} ms, mean {1e3 * mean_s:.1f} ms", flush=True)


def _arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.flower", description=__doc__)
    parser.add_argument("--params", choices=tuple(GOALS), help="model size (default: both)")
    parser.add_argument("--rounds", type=int, default=40, help="rounds after the warm-up (default: 40)")
    parser.add_argument("--repeats", type=int, default=3, help="interleaved repeats (default: 3)")
    parser.add_argument(
        "--superlink-rounds",
        type=int,
        default=3,
        help="rounds of one run with SuperLink, after one of warm-up; 0 leaves it out (default: 3)",
    )
    parser.add_argument(
        "--set", action="append", default=[], metavar="KEY=VALUE", help="change a setting of Hearsay's runs"
    )
    parser.add_argument("--python", type=Path, default=FLOWER_PYTHON, help="Python of Flower's environment")
    args = parser.parse_args()
    if args.rounds < 2 or args.repeats < 1 or args.superlink_rounds < 0:
        parser.error("--rounds must be 2 or more, --repeats 1 or more, --superlink-rounds 0 or more")
    if not args.python.exists():
        parser.error(f"{args.python}: not found; install Flower with make flower")
    try:
        isolate()
    except BadInput as error:
        parser.error(str(error))
    return args


if __name__ == "__main__":
    main()
