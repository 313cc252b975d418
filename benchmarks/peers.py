"""Random pairs against Decent-DP and hivemind: `make peers`, then `python -m benchmarks.peers`.

All train the same model with one SGD step of 32 samples a round, in one process for each device, and do not
evaluate. Hearsay and Decent-DP average with one peer per round; hivemind takes the exact mean of all.
The median favours Hearsay: its round is the sum of its stages, without its report, while that of a peer is
the whole period. The mean and the CPU time include everything.
The benchmark runs in a network namespace whose only interface is loopback.
"""

import argparse
import json
import os
import sys
from pathlib import Path
from typing import NamedTuple

import numpy as np

from benchmarks.support.goals import Goal, judge
from benchmarks.support.loopback import isolate
from benchmarks.support.measuring import measuring
from benchmarks.support.runs import RUN_WALL_S, environment
from coordinator.control.interrupt import Interrupt
from hearsay.bench.cases import WARMUP_ROUNDS, Case, settings
from hearsay.bench.measure import measure_run
from hearsay.bench.program import output_of
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.resolve import parse

DEVICES = 8
GOALS = {"100k": {"zmq": 1.0, "gloo": 1.3}, "1.6M": {"zmq": 0.7, "gloo": 0.9}}
"""Largest ratio of the median round to Decent-DP's, by model size and transport, both with shared memory."""
ROUNDS = {"100k": 400, "1.6M": 120}
"""Many times the first rounds, in which each buffer passes a socket once on its way to each partner."""
HIVEMIND_ROUNDS = 5
PEERS_PYTHON = Path(sys.prefix) / "peers" / "bin" / "python"


class Round(NamedTuple):
    """Median and mean duration of a round, and its CPU time in all processes together."""

    median_wall_s: float
    mean_wall_s: float
    cpu_s: float

    def __str__(self) -> str:
        return "median {:.1f} ms, mean {:.1f} ms, CPU {:.1f} ms".format(*(1e3 * value for value in self))


def main() -> None:
    """Measure all in turn and print the ratios; exit with 1 if one misses its goal."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.peers", description=__doc__)
    parser.add_argument("--params", choices=tuple(GOALS), help="model size (default: both)")
    parser.add_argument("--rounds", type=int, help="rounds after the warm-up (default: 400 and 120)")
    parser.add_argument("--repeats", type=int, default=3, help="interleaved repeats (default: 3)")
    parser.add_argument("--no-hivemind", action="store_true", help="leave out hivemind, which has no goal")
    parser.add_argument("--python", type=Path, default=PEERS_PYTHON, help="Python of the peers' environment")
    args, goals = parser.parse_args(), []
    if (args.rounds is not None and args.rounds < 2) or args.repeats < 1:
        parser.error("--rounds must be 2 or more, --repeats 1 or more")
    if not args.python.exists():
        parser.error(f"{args.python}: not found; install the peers with make peers")
    try:
        isolate()
    except BadInput as error:
        parser.error(str(error))
    with measuring() as (folder, interrupt):
        print(environment())
        for params in [args.params] if args.params else GOALS:
            rounds, measured = args.rounds or ROUNDS[params], dict[str, list[Round]]()
            for _ in range(args.repeats):
                now = {"Decent-DP": peer_round(args.python, "Decent-DP", params, rounds, interrupt)}
                for transport in GOALS[params]:
                    now[transport] = own_round(pairs_experiment(params, transport, rounds), folder, interrupt)
                for name, one in now.items():
                    measured.setdefault(name, []).append(one)
                    print(f"{params}, {name}: {one}", flush=True)
            if not args.no_hivemind:  # it works in further processes, whose CPU time is not known here
                theirs = peer_round(args.python, "hivemind", params, HIVEMIND_ROUNDS, interrupt)
                print(f"{params}, hivemind: median {1e3 * theirs.median_wall_s:.0f} ms", flush=True)
            for transport, limit in GOALS[params].items():
                ratio = Round(*np.median(np.divide(measured[transport], measured["Decent-DP"]), axis=0))
                print(f"{params}, {transport} over Decent-DP: mean {ratio[1]:.2f}, CPU {ratio.cpu_s:.2f}")
                name = f"random pairs, shared memory ({transport}) to Decent-DP, {DEVICES} devices, {params}"
                goals.append(Goal(name, ratio.median_wall_s, limit))
    judge(goals)


def pairs_experiment(params: str, transport: str, rounds: int) -> Experiment:
    """Return the case of `hearsay bench latency` with random pairs instead of a ring."""
    case = Case(devices=DEVICES, params=params, transport=transport, radio="ideal")
    table = settings(case, WARMUP_ROUNDS + rounds)
    table["graph"] = {"kind": "random_pairs"}
    table["transport"] = {"kind": transport, "shared_memory": True}  # for which the goals were set
    return parse(table, source="benchmarks.peers")


def own_round(experiment: Experiment, folder: Path, interrupt: Interrupt) -> Round:
    """Run Hearsay. The mean is that of the whole run, with the warm-up and the time between rounds."""
    measured = measure_run(experiment, folder, repeat=0, interrupt=interrupt).measurement
    assert measured.device_cpu_s is not None
    assert measured.coordinator_cpu_s is not None
    cpu_s = DEVICES * measured.device_cpu_s + measured.coordinator_cpu_s
    return Round(measured.all_devices.round.p50, measured.period_wall_s, cpu_s)


def peer_round(python: Path, library: str, params: str, rounds: int, interrupt: Interrupt) -> Round:
    """Run a library of `benchmarks.support.peer_ranks`, and measure the rounds after the warm-up."""
    command = [str(python), "-m", "benchmarks.support.peer_ranks", library, f"--params={params}"]
    command += [f"--devices={DEVICES}", f"--rounds={WARMUP_ROUNDS + rounds}"]
    variables = os.environ | {"PYTHONPATH": str(Path(__file__).parents[1]), "GLOO_SOCKET_IFNAME": "lo"}
    answer = output_of(library, command, interrupt, timeout_wall_s=RUN_WALL_S, variables=variables)
    wall_s, cpu_s = np.diff(np.array(json.loads(answer))[:, WARMUP_ROUNDS:], axis=1).T
    return Round(float(np.median(wall_s)), float(wall_s.mean()), float(cpu_s.sum() / rounds))


if __name__ == "__main__":
    main()
