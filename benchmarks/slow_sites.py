"""What timed rounds gain if one of three sites is five times slower: `python -m benchmarks.slow_sites DIR`.

The sites train a perceptron on Fashion-MNIST with DiLoCo. They wait for the slow site, limit the time of
their local steps, or leave the slow site out. All three arms run for about the same time. The target is the
test loss with which the waiting sites end, as the mean of their last three rounds.
"""

import argparse
import json
import sys
from math import inf
from pathlib import Path
from statistics import fmean
from tempfile import TemporaryDirectory
from typing import NamedTuple

import hearsay
from benchmarks.support import runs
from benchmarks.support.goals import Goal, judge

SCRIPT = Path(__file__).parent / "support" / "slow_site_loop.py"
LOCAL_STEPS = 20
SLOWDOWN = 5
NUM_LAST = 3
"""The rounds over which a final score is averaged."""
WAITING = "waiting"
TIMED = "timed rounds"
LEFT_OUT = "without the slow site"
Rounds = list[dict[str, float]]


class Result(NamedTuple):
    """The figures of one arm."""

    idle_share: float
    """Of the fast sites."""
    target_wall_s: float
    loss: float
    accuracy: float
    own_accuracy: float
    """On samples like those of the slow site."""


def main() -> None:
    """Print the means over the seeds; exit with 1 if a goal is missed."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.slow_sites", description=__doc__)
    parser.add_argument(
        "data", type=Path, metavar="DIR", help="a folder with the four files of Fashion-MNIST"
    )
    parser.add_argument("--seeds", type=int, nargs="+", default=[1, 2, 3], help="(default: 1 2 3)")
    parser.add_argument("--splits", nargs="+", choices=["iid", "skewed"], default=["iid", "skewed"])
    parser.add_argument("--rounds", type=int, default=15, help="of the waiting sites (default: %(default)s)")
    parser.add_argument(
        "--step-wall-s", type=float, default=0.03, help="of a fast site (default: %(default)s)"
    )
    parser.add_argument("--learning-rate", type=float, default=0.001, help="(default: %(default)s)")
    args = parser.parse_args()
    print(runs.environment())
    goals = []
    for split in args.splits:
        by_seed = [compare(args, seed, is_skewed=split == "skewed") for seed in args.seeds]
        for arm in (WAITING, TIMED, LEFT_OUT):
            mean = Result(*map(fmean, zip(*(results[arm] for results in by_seed), strict=True)))
            print(f"{split}, mean, {arm}: {describe(mean)}")
        speed_up = fmean(one[WAITING].target_wall_s / one[TIMED].target_wall_s for one in by_seed)
        print(f"{split}: timed rounds reach the target {speed_up:.2f} times as soon")
        if split == "iid":
            goals.append(
                Goal("idle share of the fast sites", fmean(r[TIMED].idle_share for r in by_seed), 0.25)
            )
            goals.append(Goal("speed-up to the target loss", speed_up, 2, at_least=True))
    judge(goals)


def compare(args: argparse.Namespace, seed: int, *, is_skewed: bool) -> dict[str, Result]:
    """Run all arms with one seed."""
    found = {arm: train(args, arm, seed, is_skewed=is_skewed) for arm in (WAITING, TIMED, LEFT_OUT)}
    waiting = found[WAITING][0]
    target = fmean(one["loss"] for one in waiting[-NUM_LAST:])
    results = {arm: summarise(sites, target, waiting[-1]["wall_s"]) for arm, sites in found.items()}
    for arm, result in results.items():
        steps = [round(site[-1]["steps"] / len(site), 1) for site in found[arm]]
        print(f"  seed {seed}, {arm}: {describe(result)}, steps per round {steps}", flush=True)
    return results


def train(args: argparse.Namespace, arm: str, seed: int, *, is_skewed: bool) -> list[Rounds]:
    """Return the rounds of each site."""
    training: dict[str, float] = {"local_steps": LOCAL_STEPS}
    if arm == TIMED:
        training["local_wall_s"] = 1.05 * LOCAL_STEPS * args.step_wall_s  # the fast sites just manage
    devices = 2 if arm == LEFT_OUT else 3
    settings = {
        "method": "diloco",
        "devices": devices,
        "seed": seed,
        "training": training,
        "radio": {"kind": "ideal"},
    }
    with TemporaryDirectory() as folder:
        options = {
            "data": str(args.data.absolute()),
            "out": folder,
            "is_skewed": is_skewed,
            "learning_rate": args.learning_rate,
            "rounds": args.rounds * (1 if arm == WAITING else SLOWDOWN),
            "step_wall_s": [args.step_wall_s, args.step_wall_s, SLOWDOWN * args.step_wall_s],
        }
        # Without -P, the benchmark coordinator.py beside the script would hide the package.
        command = [sys.executable, "-P", str(SCRIPT), json.dumps(options)]
        hearsay.run(settings, command=command, out=Path(folder, "run"), progress=False)
        return [json.loads(Path(folder, f"{device}.json").read_text()) for device in range(devices)]


def summarise(sites: list[Rounds], target: float, limit_wall_s: float) -> Result:
    """Return the figures of an arm; its scores are those of the last rounds that end within the limit."""
    last = [one for one in sites[0] if one["wall_s"] <= limit_wall_s][-NUM_LAST:]
    return Result(
        fmean(site[-1]["idle_wall_s"] / site[-1]["wall_s"] for site in sites[:2]),
        next((one["wall_s"] for one in sites[0] if one["loss"] <= target), inf),
        *(fmean(one[name] for one in last) for name in ("loss", "accuracy", "own_accuracy")),
    )


def describe(result: Result) -> str:
    """Return the figures as text."""
    return (
        f"idle {result.idle_share:.0%}, target after {result.target_wall_s:.1f} s, loss {result.loss:.3f}, "
        f"accuracy {result.accuracy:.3f}, at the slow site {result.own_accuracy:.3f}"
    )


if __name__ == "__main__":
    main()
