"""What a user's own loop costs beside the built-in trainer: `python -m benchmarks.scripts`.

Both train the same model with one local step per round, on a ring with an ideal radio, in turns. A round is
the run's wall time over its rounds, so that it includes all that happens between two of them.

For plain SGD, the built-in trainer bypasses `torch.optim`. The script runs once with its usual step, and once
with the trainer's operations, which leaves only the cost of Hearsay in the ratio.
"""

import argparse
import json
import sys
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

import hearsay
from benchmarks import runs
from benchmarks.goals import Goal, judge

SCRIPT = Path(__file__).with_name("own_loop.py")
ROUNDS = {"100k": 1500, "1.6M": 200}
STEPS = {"usual": "torch.optim", "same": "the built-in trainer's step"}


def own_loop(case: runs.Case, radio: str = "ideal", step: str = "usual") -> tuple[float, float, list[str]]:
    """Return the seconds of a round, those of `import hearsay` and `join`, and the heavy modules loaded."""
    settings = {"devices": case.devices, "training": {"local_steps": 1}, "radio": {"kind": radio}}
    with TemporaryDirectory() as folder:
        start = Path(folder, "start.json")
        # Without -P, the benchmark coordinator.py beside the script would hide the package.
        command = [
            sys.executable,
            "-P",
            str(SCRIPT),
            runs.HIDDEN[case.params],
            str(case.rounds),
            str(start),
            step,
        ]
        run = hearsay.run(settings, command=command, out=Path(folder, "run"), progress=False)
        join_wall_s, loaded = json.loads(start.read_text())
        return run.summary.wall_s / case.rounds, join_wall_s, loaded


def main() -> None:
    """Print the ratios; exit with 1 if a goal is missed."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.scripts", description=__doc__)
    parser.add_argument("--devices", type=int, default=2, help="(default: %(default)s)")
    parser.add_argument("--repeats", type=int, default=3, help="(default: %(default)s)")
    args, goals = parser.parse_args(), []
    print(runs.environment())
    for params, rounds in ROUNDS.items():
        case, ratios = runs.Case(args.devices, params, rounds), {step: list[float]() for step in STEPS}
        for _ in range(args.repeats):
            built_in_wall_s = runs.hearsay(case, "runtime.checkpoint_every=0")["wall_s"] / rounds
            print(f"{params}: built in {1000 * built_in_wall_s:.2f} ms", end="")
            for step, name in STEPS.items():
                own_wall_s, *_ = own_loop(case, step=step)
                print(f", own loop with {name} {1000 * own_wall_s:.2f} ms", end="")
                ratios[step].append(own_wall_s / built_in_wall_s)
            print()
        goals += [
            Goal(f"own loop with {name} over built-in round, {params}", median(ratios[step]), 1.05)
            for step, name in STEPS.items()
        ]
    # A single device waits for no other one.
    starts = [own_loop(runs.Case(1, "100k", 1), "digital") for _ in range(args.repeats)]
    goals.append(Goal("import hearsay and join (wall s)", median(wall_s for _, wall_s, _ in starts), 1))
    goals.append(Goal("pandas and matplotlib loaded", max(len(loaded) for *_, loaded in starts), 0))
    judge(goals)


if __name__ == "__main__":
    main()
