"""A round of 256 devices against one of 64, with the quickstart's model: `python -m benchmarks.devices`."""

import argparse
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

import numpy as np
from sklearn.datasets import load_digits

from benchmarks.support.goals import Goal, judge
from benchmarks.support.runs import environment, run

LIMIT = 1.2
"""Largest allowed ratio of the time that a round takes for each device."""
COPIES = 4
"""How often the 1,797 digits are repeated: they are too few for 256 devices."""
EXPERIMENT = """\
rounds = 20
[data]
kind = "table"
[model]
kind = "cnn"
[training]
batch_size = 8
local_steps = 1
evaluate_every = 0
[graph]
kind = "torus"
[radio]
kind = "ideal"
[runtime]
join_wall_s = 600
liveness_wall_s = 600
"""


def main() -> None:
    """Measure and print the ratio; exit with 1 if it exceeds its limit."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.devices", description=__doc__)
    parser.add_argument("--repeats", type=int, default=3, help="interleaved repeats (default: %(default)s)")
    repeats = parser.parse_args().repeats
    print(environment())
    with TemporaryDirectory() as folder:
        file = Path(folder) / "digits.npz"
        x, y = load_digits(return_X_y=True)
        images = (x / 16).astype(np.float32).reshape(-1, 1, 8, 8)
        np.savez(file, x=np.tile(images, (COPIES, 1, 1, 1)), y=np.tile(y, COPIES))
        ratios = []
        for _ in range(repeats):
            few, many = (each_round_wall_s(devices, file) for devices in (64, 256))
            ratios.append(many / few)
    judge([Goal("round for each device, 256 against 64", median(ratios), LIMIT)])


def each_round_wall_s(devices: int, file: Path) -> float:
    """Run an experiment; return the median round divided by the number of devices."""
    summary = run(EXPERIMENT, f"devices={devices}", f"data.file={file}")
    round_s = summary["round_wall_s_p50"]
    print(
        f"{devices} devices: median round {round_s:.2f} s, start-up {summary['startup_wall_s']:.1f} s, "
        f"whole run {summary['wall_s']:.1f} s"
    )
    return round_s / devices


if __name__ == "__main__":
    main()
