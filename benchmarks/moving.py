"""64 moving devices against a fixed graph of the same mean degree: `python -m benchmarks.moving`."""

import argparse
import tomllib
from statistics import median

from benchmarks.support.goals import Goal, judge
from benchmarks.support.runs import environment, run
from coordinator.network.network import lay_out
from protocol.experiment.files.overrides import with_overrides

LIMIT = 1.3
"""Largest allowed ratio of the host time of all rounds."""
DEGREE = 6
EXPERIMENT = """\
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
TRAININGS = {
    "default training": (),
    "one step of batch 8": ("training.local_steps=1", "training.batch_size=8"),
}
"""The second one leaves hardly anything but the exchange."""
FIXED = ("graph.kind=expander", f"graph.degree={DEGREE}")
MOVING = ("graph.kind=in_range", "mobility.round_s=5")


def main() -> None:
    """Measure and print the ratios; exit with 1 if one exceeds its limit."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.moving", description=__doc__)
    parser.add_argument("--devices", type=int, default=64, help="(default: %(default)s)")
    parser.add_argument("--rounds", type=int, default=100, help="(default: %(default)s)")
    parser.add_argument("--repeats", type=int, default=3, help="interleaved repeats (default: %(default)s)")
    chosen = parser.parse_args()
    print(environment())
    size = (f"devices={chosen.devices}", f"rounds={chosen.rounds}")
    moving = (*MOVING, f"graph.range_m={range_of_degree_m(*size, *MOVING)}")
    goals = []
    for name, training in TRAININGS.items():
        ratios = []
        for _ in range(chosen.repeats):
            fixed_s, moving_s = (run(EXPERIMENT, *size, *training, *one)["wall_s"] for one in (FIXED, moving))
            print(f"all rounds, {name}: fixed {fixed_s:.1f} s, moving {moving_s:.1f} s")
            ratios.append(moving_s / fixed_s)
        goals.append(
            Goal(f"{chosen.devices} moving devices over a fixed graph, {name}", median(ratios), LIMIT)
        )
    judge(goals)


def range_of_degree_m(*settings: str) -> float:
    """Return the range with which a device has DEGREE neighbours in the mean round, by bisection."""
    low_m, high_m = 0.0, 100.0
    for _ in range(10):
        range_m = (low_m + high_m) / 2
        ranged = (*settings, f"graph.range_m={range_m}")
        rounds = lay_out(with_overrides(tomllib.loads(EXPERIMENT), ranged, source=__name__)).rounds
        assert rounds is not None
        low_m, high_m = (range_m, high_m) if rounds.degrees.mean() < DEGREE else (low_m, range_m)
    assert rounds is not None
    used = (rounds.mean_weights.nnz - len(rounds.awake_shares)) / len(rounds.awake_shares)
    print(f"range {range_m:.1f} m: {rounds.degrees.mean():.2f} neighbours in a round, {used:.0f} in the run")
    return range_m


if __name__ == "__main__":
    main()
