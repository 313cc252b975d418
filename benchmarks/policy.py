"""CPU time of a round with a trivial policy against one without: `python -m benchmarks.policy`.

Both runs go on at the same time, so that the load of the machine affects them alike. The CPU time of all
their processes is divided by the reports that their logs get meanwhile, which leaves out the start-up.
"""

import argparse
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from pathlib import Path
from statistics import linear_regression
from tempfile import TemporaryDirectory
from time import sleep

from benchmarks.support.goals import Goal, judge
from benchmarks.support.runs import environment
from benchmarks.support.side_by_side import LOOK_WALL_S, WatchedRun, cpu_s, watched

LIMIT = 1.05
WARMUP_ROUNDS = 3
EXPERIMENT = """\
rounds = 1000000
[data]
kind = "digits"
[model]
kind = "cnn"
[training]
evaluate_every = 0
[runtime]
join_wall_s = 600
liveness_wall_s = 600
checkpoint_every = 0
"""
POLICY = "import hearsay\n\n\ndef everyone(state):\n    return hearsay.Decision()\n"
CASES = {"gossip": ("graph.kind=torus",), "server": ("aggregation.kind=server",)}


def main() -> None:
    """Measure and print the ratios; exit with 1 if one exceeds its limit."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.policy", description=__doc__)
    parser.add_argument("--devices", type=int, default=64, help="(default: %(default)s)")
    parser.add_argument("--rounds", type=int, default=60, help="after the warm-up (default: %(default)s)")
    parser.add_argument("--case", choices=tuple(CASES), help="(default: all)")
    parser.add_argument("--set", action="append", default=[], metavar="KEY=VALUE", help="for both runs")
    chosen = parser.parse_args()
    print(environment())
    goals = []
    for case in [chosen.case] if chosen.case else CASES:
        plain_s, decided_s = cpu_s_per_report(chosen.devices, chosen.rounds, (*CASES[case], *chosen.set))
        print(f"{case}: {plain_s * 1e3:.2f} ms per report, with a policy {decided_s * 1e3:.2f} ms")
        name = f"CPU time with a trivial policy, {case}, {chosen.devices} devices"
        goals.append(Goal(name, decided_s / plain_s, LIMIT))
    judge(goals)


def cpu_s_per_report(num_devices: int, num_rounds: int, settings: Sequence[str]) -> list[float]:
    """Return the CPU time of a device's round without a policy, and with one."""
    with TemporaryDirectory() as name, ExitStack() as stack:
        folder, settings = Path(name), (f"devices={num_devices}", *settings)
        file = folder / "benchmark.toml"
        file.write_text(EXPERIMENT, encoding="utf-8")
        (folder / "trivial.py").write_text(POLICY, encoding="utf-8")
        arms = {"plain": settings, "decided": (*settings, f"policy.kind={folder}/trivial.py:everyone")}
        runs = [
            stack.enter_context(watched("run", file, folder / arm, [f"--set={one}" for one in own]))
            for arm, own in arms.items()
        ]
        for run in runs:  # both stop before either is awaited
            stack.callback(run.stop)
        for run in runs:
            run.await_reports(WARMUP_ROUNDS * num_devices)
        by_run = zip(*_samples(runs, num_rounds * num_devices), strict=True)
    # Reports come in bursts, so the slope through all samples is steadier than that between the outer two.
    return [linear_regression(*zip(*samples, strict=True)).slope for samples in by_run]


def _samples(runs: Sequence[WatchedRun], num_reports: int) -> Iterator[list[tuple[int, float]]]:
    """Yield the reports and the CPU time of each run, until all have this many more reports."""
    first = [run.num_reports() for run in runs]
    while min(run.num_reports() - before for run, before in zip(runs, first, strict=True)) < num_reports:
        yield [(run.num_reports(), cpu_s(run.process)) for run in runs]
        sleep(LOOK_WALL_S)


if __name__ == "__main__":
    main()
