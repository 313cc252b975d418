"""What a user's own loop costs beside the built-in trainer: `python -m benchmarks.scripts`.

Both train the same model with one local step per round, on a ring with an ideal radio. The runs take turns of
half a second. A round is a run's wall time over its rounds, so it includes all that happens between two.

With momentum, both use `torch.optim`. For plain SGD, the built-in trainer bypasses it. The script then runs
with the trainer's operations, and with its usual step, whose ratio includes the cost of `torch.optim`.
"""

import argparse
import json
import sys
from collections.abc import Sequence
from contextlib import ExitStack
from itertools import product
from pathlib import Path
from statistics import linear_regression, median
from tempfile import TemporaryDirectory
from typing import NamedTuple

import hearsay
from benchmarks.support import runs
from benchmarks.support.goals import Goal, judge
from benchmarks.support.own_loop import LEARNING_RATE
from benchmarks.support.side_by_side import LOOK_WALL_S, WatchedRun, give_turn, stopped, watched

SCRIPT = Path(__file__).parent / "support" / "own_loop.py"


class Setup(NamedTuple):
    """What both runs of a comparison have in common, and the kind of the script's step."""

    momentum: float
    correction: str
    step: str


SETUPS = {
    "momentum, both with torch.optim": Setup(0.9, "auto", "usual"),
    # A correction reaches a script through its optimiser, so only the built-in trainer would pay for it here.
    "plain SGD, both without torch.optim": Setup(0.0, "none", "same"),
    "plain SGD, only the script with it": Setup(0.0, "auto", "usual"),
}
ENDLESS, WARMUP_ROUNDS, NUM_STARTS = 1_000_000, 50, 3
BUILT_IN = "runtime.checkpoint_every=0", f"training.learning_rate={LEARNING_RATE}"
EXPERIMENT = """\
[training]
local_steps = 1
[aggregation]
correction = "{correction}"
[radio]
kind = "ideal"
"""


def main() -> None:
    """Print the ratios; exit with 1 if a goal is missed."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.scripts", description=__doc__)
    parser.add_argument("--devices", type=int, default=2, help="(default: %(default)s)")
    parser.add_argument("--repeats", type=int, default=3, help="(default: %(default)s)")
    parser.add_argument("--turns", type=int, default=30, help="of each run (default: %(default)s)")
    args, goals = parser.parse_args(), []
    print(runs.environment())
    for params, name in product(runs.HIDDEN, SETUPS):
        ratios = []
        for _ in range(args.repeats):
            built_in_s, own_s = round_wall_s(
                runs.Case(args.devices, params, ENDLESS), SETUPS[name], args.turns
            )
            print(f"{params}, {name}: own loop {1e3 * own_s:.2f} ms, built in {1e3 * built_in_s:.2f} ms")
            ratios.append(own_s / built_in_s)
        goals.append(Goal(f"own over built-in round, {params}, {name}", median(ratios), 1.05))
    starts = [start_up() for _ in range(NUM_STARTS)]
    goals.append(Goal("import hearsay and join (wall s)", median(wall_s for wall_s, _ in starts), 1))
    goals.append(Goal("pandas and matplotlib loaded", max(len(loaded) for _, loaded in starts), 0))
    judge(goals)


def round_wall_s(case: runs.Case, setup: Setup, num_turns: int) -> list[float]:
    """Return the duration of a round with the built-in trainer, and with the script."""
    with TemporaryDirectory() as name, ExitStack() as stack:
        folder, file = Path(name), Path(name, "benchmark.toml")
        file.write_text(EXPERIMENT.format(correction=setup.correction), encoding="utf-8")
        settings = *runs.settings(case), *BUILT_IN, f"training.momentum={setup.momentum}"
        script = _command(case, folder / "start", setup.step, setup.momentum)
        arms = {
            "built-in": ("run", [f"--set={one}" for one in settings]),
            "script": ("launch", [f"--set=devices={case.devices}", "--", *script]),
        }
        started: list[WatchedRun] = []
        for arm, (command, arguments) in arms.items():
            with stopped([run.process for run in started]):  # they would slow its start
                started.append(stack.enter_context(watched(command, file, folder / arm, arguments)))
                started[-1].await_reports(WARMUP_ROUNDS * case.devices)
        return [case.devices * wall_s for wall_s in _wall_s_per_report(started, num_turns)]


def start_up() -> tuple[float, list[str]]:
    """Return the seconds of `import hearsay` and `join` on a single device, and the heavy modules loaded."""
    with TemporaryDirectory() as folder:
        start = Path(folder, "start.json")
        command = _command(runs.Case(1, "100k", 1), start, "usual", 0.0)
        settings = {"devices": 1, "training": {"local_steps": 1}}
        hearsay.run(settings, command=command, out=Path(folder, "run"), progress=False)
        join_wall_s, loaded = json.loads(start.read_text())
        return join_wall_s, loaded


def _wall_s_per_report(started: Sequence[WatchedRun], num_turns: int) -> list[float]:
    with stopped([run.process for run in started]):  # also between turns, whose time is not counted
        samples = {run: [(run.num_reports(), 0.0)] for run in started}
        for _ in range(num_turns):
            for run, so_far in samples.items():
                wall_s = so_far[-1][1] + give_turn(run.process, LOOK_WALL_S)
                so_far.append((run.num_reports(), wall_s))
    # Reports come in batches, so the slope through all samples is steadier than that between the outer two.
    return [linear_regression(*zip(*so_far, strict=True)).slope for so_far in samples.values()]


def _command(case: runs.Case, start: Path, step: str, momentum: float) -> list[str]:
    # Without -P, the benchmark coordinator.py beside the script would hide the package.
    arguments = runs.HIDDEN[case.params], case.rounds, start, step, momentum
    return [sys.executable, "-P", str(SCRIPT), *map(str, arguments)]


if __name__ == "__main__":
    main()
