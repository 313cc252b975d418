"""What 2-bit quantisation loses and saves: `python -m benchmarks.two_bits`.

All runs use exact diffusion and the same learning rate. Accuracy and airtime are compared with float32 after
equal rounds, and their goals hold for the means over the seeds. On digits, the costs of reaching an accuracy
are compared with int8: with equal local steps, and with those that are best for each codec on another seed.
With --out, finished runs are kept, and the next call only adds those that are missing.
"""

import argparse
import shutil
from contextlib import ExitStack
from dataclasses import dataclass
from math import isnan, nan
from pathlib import Path
from statistics import fmean
from tempfile import TemporaryDirectory

import hearsay
from benchmarks.support.goals import Goal, judge
from coordinator.results.folder.run_folder import SUMMARY
from hearsay.settings import Settings

EXPERIMENTS = Path(__file__).parents[1] / "experiments"
DATA = {"digits": ("two-bits.toml", 0.01), "fashion_mnist": ("two-bits-fashion.toml", 0.02)}
"""Experiment file, and the accuracy that 2-bit quantisation may lose."""
SEEDS = (101, 102, 103)
TUNING_SEED = 100
CORRECTION: Settings = {"aggregation.correction": "exact_diffusion"}
COSTS: Settings = {"radio.grid": "continuous", "device.tx_circuit_power_w": 0}
"""The assumptions of the published ratios of energy."""
CODECS = ("rotated", "int8")
TARGETS = (0.9, 0.95)
"""The accuracies at which costs are compared."""
LOCAL_STEPS = (1, 2, 5, 10)
"""The candidates of the tuning, for both codecs."""
EXAMPLE_STEPS = 5
TOTAL_STEPS = 200
STEPS_PER_EVALUATION = 10


@dataclass(frozen=True)
class Costs:
    """What all devices have spent to reach an accuracy, or NaN if they never reached it."""

    joules: float = nan
    num_bytes: float = nan


@dataclass(frozen=True)
class Runs:
    """The runs of one data set and seed."""

    file: Path
    seed: int
    folder: Path

    def get(self, name: str, settings: Settings) -> hearsay.Run:
        """Return a finished run; runs it unless its folder has one."""
        out = self.folder / f"seed-{self.seed}-{name}"
        if (out / SUMMARY).exists() and (run := hearsay.load(out)).summary.how == "finished":
            return run
        if out.exists():
            shutil.rmtree(out)
        common: Settings = {"seed": self.seed, "transport.kind": "memory", "runtime.liveness_wall_s": 300}
        return hearsay.run(self.file, {**common, **settings}, out=out, progress=False)


def main() -> None:
    """Print the figures of each seed and their means; exit with 1 if a goal is missed."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.two_bits", description=__doc__)
    parser.add_argument("--data", nargs="+", choices=DATA, default=list(DATA), help="(default: both)")
    parser.add_argument("--seeds", nargs="+", type=int, default=SEEDS, help="(default: %(default)s)")
    parser.add_argument("--goals-only", action="store_true", help="leave out the comparison with int8")
    parser.add_argument("--out", type=Path, metavar="DIR", help="keep the runs in this folder")
    args = parser.parse_args()
    goals = []
    with ExitStack() as stack:
        out = args.out or Path(stack.enter_context(TemporaryDirectory()))
        for data in args.data:
            file, max_loss = DATA[data]
            tuning = Runs(EXPERIMENTS / file, TUNING_SEED, out / data)
            rows = []
            for seed in args.seeds:
                runs = Runs(EXPERIMENTS / file, seed, out / data)
                row = compare_with_float32(runs)
                if data == "digits" and not args.goals_only:
                    row |= compare_with_int8(runs, tuning)
                rows.append(row)
            means = {name: fmean(row[name] for row in rows) for name in rows[0]}
            print(f"{data:<52}" + "".join(f"{seed:>11}" for seed in args.seeds) + f"{'mean':>11}")
            for name, mean in means.items():
                print(f"{name:<52}" + "".join(f"{row[name]:>11.4g}" for row in rows) + f"{mean:>11.4g}")
            goals += [
                Goal(f"{data}, accuracy lost", means["accuracy lost"], max_loss),
                Goal(f"{data}, sending time over float32", means["sending time over float32"], 0.1),
            ]
    judge(goals)


def compare_with_float32(runs: Runs) -> dict[str, float]:
    """Return the accuracy and the airtime after all rounds of the experiment file."""
    settings = {**CORRECTION, "training.evaluate_every": 0}
    two = runs.get("two-bits", settings)
    full = runs.get("float32", {**settings, "codec.kind": "float32"})
    return {
        "accuracy of two bits": _accuracy(two),
        "accuracy of float32": _accuracy(full),
        "accuracy lost": _accuracy(full) - _accuracy(two),
        "sending time over float32": (two.summary.tx_air_s or nan) / (full.summary.tx_air_s or nan),
    }


def compare_with_int8(runs: Runs, tuning: Runs) -> dict[str, float]:
    """Return the costs of int8 over those of 2-bit quantisation, with equal and with tuned local steps."""
    figures: dict[str, float] = {}
    for target in TARGETS:
        equal = dict.fromkeys(CODECS, EXAMPLE_STEPS)
        tuned = {codec: _tune(tuning, codec, target) for codec in CODECS}
        for name, steps in (("equal", equal), ("tuned", tuned)):
            two = _costs(_train(runs, "rotated", steps["rotated"]), target)
            int8 = _costs(_train(runs, "int8", steps["int8"]), target)
            case = f"to {target}, {name} steps"
            figures[f"{case}: steps of two bits"] = steps["rotated"]
            figures[f"{case}: steps of int8"] = steps["int8"]
            figures[f"{case}: joules of two bits"] = two.joules
            figures[f"{case}: joules, int8 over two bits"] = int8.joules / two.joules
            figures[f"{case}: bytes, int8 over two bits"] = int8.num_bytes / two.num_bytes
    return figures


def _tune(runs: Runs, codec: str, target: float) -> int:
    """Return the local steps that reach an accuracy with the least energy; exit if none reach it."""
    joules = {steps: _costs(_train(runs, codec, steps), target).joules for steps in LOCAL_STEPS}
    reached = [steps for steps in LOCAL_STEPS if not isnan(joules[steps])]
    if not reached:
        raise SystemExit(
            f"codec.kind = {codec}: no run with seed {runs.seed} reached an accuracy of {target}"
        )
    return min(reached, key=lambda steps: joules[steps])


def _train(runs: Runs, codec: str, local_steps: int) -> hearsay.Run:
    """Return a run whose total steps and evaluations do not depend on its codec or its local steps."""
    settings = {
        **CORRECTION,
        **COSTS,
        "codec.kind": codec,
        "rounds": TOTAL_STEPS // local_steps,
        "training.local_steps": local_steps,
        "training.evaluate_every": STEPS_PER_EVALUATION // local_steps,
    }
    return runs.get(f"{codec}-{local_steps}-steps", settings)


def _costs(run: hearsay.Run, target: float) -> Costs:
    """Return the costs until the mean accuracy of the devices first reached a target."""
    by_round = run.rounds.groupby("round")
    reached = (by_round["accuracy"].mean() >= target - 1e-9).to_numpy()  # means may round differently
    if not reached.any():
        return Costs()
    num_rounds = int(reached.argmax()) + 1
    num_bytes = by_round["bytes_sent"].sum().iloc[:num_rounds].sum()
    return Costs(joules=float(by_round["joules"].sum().iloc[num_rounds - 1]), num_bytes=float(num_bytes))


def _accuracy(run: hearsay.Run) -> float:
    return nan if run.summary.score_mean is None else run.summary.score_mean


if __name__ == "__main__":
    main()
