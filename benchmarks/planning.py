"""Planning time of an epoch and of a single device: `python -m benchmarks.planning`.

The coordinator plans an epoch from the reports of all devices: link costs, tree, ring, and the table of
alternatives. If the reported SNRs change much from one report to the next, it plans a second time, for mean
links. A decision is everything that a device plans in one round.

With --graphs, it compares the CPU time of `hearsay plan` for 1,000 devices on changing graphs and on a ring.
"""

import argparse
import json
import os
import subprocess
import sys
import tempfile
from pathlib import Path
from statistics import median
from time import perf_counter
from typing import Literal

import numpy as np

from benchmarks.support.goals import Goal, judge
from benchmarks.support.runs import environment
from coordinator.network.network import lay_out
from coordinator.schedule.epochs import Epochs, Reports
from coordinator.schedule.pricing.cost_from_snr import CostInputs
from node.learning.training import Trained
from node.radio.radio import DeviceRadio
from node.rounds.create import plan_terms
from node.rounds.planner import Planner
from protocol.experiment.experiment import Experiment
from protocol.experiment.sections.aggregation import Aggregation
from protocol.experiment.sections.budget import Budget
from protocol.experiment.sections.graph import Graph
from protocol.experiment.sections.learning import Training
from protocol.experiment.sections.radio import Radio as RadioOptions
from protocol.experiment.sections.theory import Theory
from protocol.link.channel import frame_layout
from protocol.wire.messages.from_coordinator import CostEstimate, Start

NUM_VALUES = 21_840
DEVIATIONS_DB = {"a channel that holds": 2.0, "a channel that does not": 12.0}
"""Standard deviation of reported SNRs from their means [dB]."""
ROUNDS = 1000
LIMIT_EPOCH_S = 0.050
LIMIT_DECISION_S = 0.001
LIMIT_OVER_RING = 1.5
LARGE = """\
devices = 1000
rounds = 30
data = { kind = "synthetic", num_samples = 20000 }
model = { kind = "mlp", hidden = [] }
radio = { kind = "ideal" }
"""
GRAPHS = {
    "ring": ("graph.kind=ring",),
    "random pairs": ("graph.kind=random_pairs",),
    "random neighbours": ("graph.kind=random_neighbours", "graph.fanout=1"),
    "moving in range": ("graph.kind=in_range", "graph.range_m=2.2", "mobility.kind=random_waypoint"),
}
"""None has more links in a round than the ring."""


def main() -> None:
    """Measure and print a table, or with --json one object."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.planning", description=__doc__)
    parser.add_argument("--devices", type=int, default=100, help="devices (default: %(default)s)")
    parser.add_argument("--repeats", type=int, default=20, help="epochs of each kind (default: %(default)s)")
    parser.add_argument("--json", action="store_true", help="print one JSON object")
    parser.add_argument("--graphs", action="store_true", help="compare whole plans of large graphs instead")
    args = parser.parse_args()
    if args.graphs:
        judge(graph_goals())
    measured = {
        f"epoch, {access}, {channel}": (
            epoch_s(experiment_of(args.devices, access), deviation_db, args.repeats),
            LIMIT_EPOCH_S,
        )
        for access in ("tdma", "parallel")
        for channel, deviation_db in DEVIATIONS_DB.items()
    }
    measured["decision of a device"] = (decision_s(experiment_of(args.devices, "tdma")), LIMIT_DECISION_S)
    if args.json:
        seconds = {name: took_s for name, (took_s, _) in measured.items()}
        print(json.dumps({"environment": environment(), "devices": args.devices, "seconds": seconds}))
    else:
        print(environment())
        print(f"{args.devices} devices, complete graph, {NUM_VALUES:,} parameters, medians")
    goals = (Goal(f"{name}, ms", 1e3 * took_s, 1e3 * limit_s) for name, (took_s, limit_s) in measured.items())
    judge(goals, as_json=args.json)


def graph_goals() -> list[Goal]:
    """Plan each graph three times in turn, and return the median CPU times over that of the ring."""
    print(environment())
    with tempfile.TemporaryDirectory() as folder:
        file = Path(folder) / "large.toml"
        file.write_text(LARGE, encoding="utf-8")
        repeats = [{name: plan_cpu_s(file, settings) for name, settings in GRAPHS.items()} for _ in range(3)]
    cpu_s = {name: median(repeat[name] for repeat in repeats) for name in GRAPHS}
    print(", ".join(f"{name} {took_s:.1f} s" for name, took_s in cpu_s.items()))
    ring_s = cpu_s.pop("ring")
    return [
        Goal(f"plan, {name} over a ring", took_s / ring_s, LIMIT_OVER_RING) for name, took_s in cpu_s.items()
    ]


def plan_cpu_s(file: Path, settings: tuple[str, ...]) -> float:
    """Return the CPU time of `hearsay plan`, without the process that describes the data [s]."""
    command = [sys.executable, "-m", "coordinator", "plan", str(file), *(f"--set={one}" for one in settings)]
    before = os.times()
    subprocess.run(command, stdout=subprocess.DEVNULL, check=True)
    after = os.times()
    return after.children_user + after.children_system - before.children_user - before.children_system


def experiment_of(num_devices: int, access: Literal["tdma", "parallel"]) -> Experiment:
    """Return an experiment with budgets, known task constants and a complete graph."""
    return Experiment(
        devices=num_devices,
        rounds=ROUNDS + 1,
        training=Training(local_steps="adaptive", learning_rate=0.01),
        aggregation=Aggregation(kind="auto"),
        graph=Graph(kind="complete", area_m=500.0),
        radio=RadioOptions(tx_power_dbm=20.0, rate="adaptive", path_loss="3gpp", access=access),
        budget=Budget(joules=1e4),
        theory=Theory(smoothness=5.0, gradient_variance=1.0, heterogeneity=1.0, initial_gap=2.0),
    )


def epoch_s(experiment: Experiment, deviation_db: float, repeats: int) -> float:
    """Return the median time to plan an epoch [s]."""
    network, rng = lay_out(experiment), np.random.default_rng(0)
    epochs = Epochs(
        experiment, network, CostInputs(experiment, frame_layout(experiment, NUM_VALUES), network)
    )
    epochs.first()
    spent_s = []
    for round_ in range(repeats + 1):
        reports = Reports(
            snrs_db={
                device: {
                    other: link["mean_sinr_db"][device] + deviation_db * rng.standard_normal()
                    for other, link in network.graph[device].items()
                }
                for device in network.graph
            },
            joules_left=dict(enumerate(rng.uniform(0.5, 1, experiment.devices))),
        )
        began_s = perf_counter()
        epochs.next(round_, reports)
        spent_s.append(perf_counter() - began_s)
    return median(spent_s[1:])  # the first one has no earlier reports to compare with


def decision_s(experiment: Experiment) -> float:
    """Return the median time that a device spends on planning in a round [s]."""
    start = Start(
        neighbours=(),
        slot=0,
        num_slots=experiment.devices,
        max_degree=experiment.devices - 1,
        position_m=(0.0, 0.0),
        cost_estimate=CostEstimate(
            local_steps=1, mean_local_steps=1.0, exchange_j=0.1, exchange_air_s=1.0, waiting_air_s=0.0
        ),
    )
    radio = DeviceRadio(experiment, start, frame_layout(experiment, NUM_VALUES), 0)
    planner = Planner(plan_terms(experiment, 0, radio.hardware), radio, start.cost_estimate)
    spent_s = []
    for round_ in range(ROUNDS):
        radio.begin_round()
        began_s = perf_counter()
        planner.begin_round(round_, 0.2)
        planner.cpu_hz(round_)
        said = planner.plan_next_round(round_, Trained(loss=2.0, samples=32, processor_s=0.0), 0.2)
        planner.can_continue_after(round_, 0.2)
        planner.record_exchange(round_, said)
        spent_s.append(perf_counter() - began_s)
    return median(spent_s)


if __name__ == "__main__":
    main()
