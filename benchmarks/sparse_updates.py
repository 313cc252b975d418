"""SparseLoCo against DiLoCo on a small transformer: `python -m benchmarks.sparse_updates --out DIR`.

Each method tries six candidates on one seed with IID text, and the best runs on fresh seeds. Finished
runs are kept, so the next call only adds those that are missing.
"""

import argparse
from math import inf
from pathlib import Path
from statistics import fmean

from benchmarks.support.goals import Goal, judge
from benchmarks.two_bits import SEEDS, Runs
from hearsay.settings import Settings

FILE, TUNING_SEED = Path(__file__).with_name("sparse-updates.toml"), 11
DILOCO: Settings = {"method": "diloco", "radio.kind": "ideal", "aggregation.chunks": 1}
TWO_BITS: Settings = {**DILOCO, "codec.kind": "rotated"}
OUTER: list[Settings] = [
    {"aggregation.outer_rate": rate, "aggregation.outer_momentum": momentum}
    for rate, momentum in ((0.7, 0.5), (1.0, 0.5), (0.5, 0.7), (1.0, 0.2), (0.7, 0.3), (1.3, 0.0))
]
ARMS: dict[str, tuple[Settings, list[Settings]]] = {
    "sparseloco": (
        {"method": "sparseloco", "radio.kind": "ideal"},
        [
            *({"aggregation.outer_rate": rate} for rate in (1.5, 2.0, 3.0, 4.0)),
            {"aggregation.outer_rate": 1.5, "aggregation.error_decay": 0.99},
            {"aggregation.outer_rate": 3.0, "aggregation.error_decay": 0.8},
        ],
    ),
    "diloco": (DILOCO, OUTER),
    "two-bits": (TWO_BITS, OUTER),
    "two-bits-rarely": ({**TWO_BITS, "rounds": 10, "training.local_steps": 40}, OUTER),
    "isolated": (
        {"method": "dpsgd", "aggregation.kind": "none"},
        [{"training.learning_rate": rate} for rate in (0.002, 0.004, 0.007, 0.01)],
    ),
}
"""The settings of each arm, and its candidates."""
NON_IID: Settings = {"data.kind": "python", "data.partition": "shards", "data.shards_per_device": 1}
LOSSY: Settings = {"radio.kind": "digital", "radio.snr_db": 12.1, "radio.fading": "none"}
"""A tenth of the full packets is corrupted in each attempt."""


def main() -> None:
    """Print the worst device's bits per byte in each run; exit with 1 if a goal is missed."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.sparse_updates", description=__doc__)
    parser.add_argument("--arms", nargs="+", choices=ARMS, default=list(ARMS), help="(default: all)")
    parser.add_argument("--out", type=Path, metavar="DIR", required=True, help="the folder of the runs")
    args, means = parser.parse_args(), {}
    for arm in args.arms:
        fixed, candidates = ARMS[arm]
        tried = [_loss(args.out, arm, fixed, one, TUNING_SEED) for one in candidates]
        best = candidates[tried.index(min(tried))]
        for name, condition in _conditions(arm).items():
            losses = [_loss(args.out, f"{arm}-{name}", {**fixed, **condition}, best, seed) for seed in SEEDS]
            means[arm, name] = fmean(losses)
            print(f"{arm}, {name}: mean {means[arm, name]:.3f}")
    judge(
        Goal(f"loss above DiLoCo, {name}", means["sparseloco", name] - means["diloco", "iid"], limit)
        for name, limit in (("iid", 0.05), ("lossy", 0.08))
        if {"sparseloco", "diloco"} <= set(args.arms)
    )


def _conditions(arm: str) -> dict[str, Settings]:
    if arm == "sparseloco":
        return {"iid": {}, "lossy": LOSSY, "non-iid": NON_IID, "unrepaired": {**LOSSY, "radio.arq": "none"}}
    return {"iid": {}} if arm == "two-bits-rarely" else {"iid": {}, "non-iid": NON_IID}


def _loss(out: Path, name: str, fixed: Settings, tuned: Settings, seed: int) -> float:
    name = "-".join([name, *map(str, tuned.values())])
    summary = Runs(FILE, seed, out).get(name, {**fixed, **tuned}).summary
    loss = summary.score_worst or inf
    print(f"  {name}, seed {seed}: {loss:.3f} bits per byte, {summary.bytes_sent / 1e6:.1f} MB", flush=True)
    return loss


if __name__ == "__main__":
    main()
