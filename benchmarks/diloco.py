"""DiLoCo against torchft's: `make peers`, then `python -m benchmarks.diloco`.

Both run in the same training loop and the same processes, which `benchmarks.support.diloco_ranks` describes.
The baseline is the faster of torchft's two kinds of all-reduce. The only goal is that all variants compute
the same parameters. The benchmark runs in a network namespace whose only interface is loopback.
"""

import argparse
import json
import os
from pathlib import Path

import numpy as np

from benchmarks.peers import PEERS_PYTHON
from benchmarks.support.goals import Goal, judge
from benchmarks.support.loopback import isolate
from benchmarks.support.measuring import measuring
from benchmarks.support.runs import RUN_WALL_S, environment
from hearsay.bench.cases import WARMUP_ROUNDS
from hearsay.bench.program import output_of
from protocol.errors import BadInput

ROUNDS = {"100k": 20, "1.6M": 10}
MAX_DIFFERENCE = 1e-3
"""Largest distance from torchft's final parameters, relative to the distance that those have moved."""


def main() -> None:
    """Measure all variants in turn and print the ratios; exit with 1 if their parameters differ."""
    args = _arguments()
    goals = []
    with measuring() as (folder, interrupt):
        print(environment())
        variables = os.environ | {
            "PYTHONPATH": str(Path(__file__).parents[1]),
            "GLOO_SOCKET_IFNAME": "lo",
            "RUST_LOG": "error",
            "TORCHFT_USE_OTEL": "false",
            "XDG_STATE_HOME": str(folder),
        }
        for params in [args.params] if args.params else ROUNDS:
            rounds = WARMUP_ROUNDS + (args.rounds or ROUNDS[params])
            command = [
                str(args.python),
                "-m",
                "benchmarks.support.diloco_ranks",
                str(folder),
                f"--params={params}",
            ]
            command += [f"--devices={args.devices}", f"--local-steps={args.local_steps}"]
            command += [f"--rounds={rounds}", f"--repeats={args.repeats}"]
            answer = output_of("DiLoCo", command, interrupt, timeout_wall_s=RUN_WALL_S, variables=variables)
            found = json.loads(answer)
            _print_times(params, {name: np.array(one["clocks"]) for name, one in found.items()})
            difference = np.max([one["differences"] for one in found.values()])
            name = f"relative distance from torchft's parameters after {rounds} rounds, {params}"
            goals.append(Goal(name, float(difference), MAX_DIFFERENCE, is_required=True))
    judge(goals)


def _print_times(params: str, clocks: dict[str, np.ndarray]) -> None:
    """Print a line for each variant, whose clocks have the shape (devices, repeats, rounds + 1, 2)."""
    medians_s = {}
    cpu_s = {}
    for name, readings in clocks.items():
        durations_s = np.diff(readings[:, :, WARMUP_ROUNDS:], axis=2)
        medians_s[name] = np.median(durations_s[..., 0], axis=(0, 2))
        cpu_s[name] = durations_s[..., 1].sum(axis=0).mean()
    theirs = [name for name in clocks if name.startswith("torchft")]
    baseline = min(theirs, key=lambda name: float(np.median(medians_s[name])))
    for name, repeats_s in medians_s.items():
        listed = ", ".join(f"{1e3 * wall_s:.1f}" for wall_s in repeats_s)
        ratio = np.median(repeats_s / medians_s[baseline])
        print(
            f"{params}, {name}: {ratio:.2f} times the faster torchft; median rounds {listed} ms, "
            f"CPU of the devices {1e3 * cpu_s[name]:.1f} ms",
            flush=True,
        )


def _arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.diloco", description=__doc__)
    parser.add_argument("--params", choices=tuple(ROUNDS), help="model size (default: both)")
    parser.add_argument("--devices", type=int, default=8, help="(default: %(default)s)")
    parser.add_argument("--local-steps", type=int, default=5, help="inner steps (default: %(default)s)")
    parser.add_argument("--rounds", type=int, help="rounds after the warm-up (default: 20 and 10)")
    parser.add_argument("--repeats", type=int, default=3, help="interleaved repeats (default: 3)")
    parser.add_argument("--python", type=Path, default=PEERS_PYTHON, help="Python of the peers' environment")
    args = parser.parse_args()
    if args.devices < 2 or (args.rounds is not None and args.rounds < 2):
        parser.error("--devices and --rounds must be 2 or more")
    if args.local_steps < 1 or args.repeats < 1:
        parser.error("--local-steps and --repeats must be 1 or more")
    if not args.python.exists():
        parser.error(f"{args.python}: not found; install the peers with make peers")
    try:
        isolate()
    except BadInput as error:
        parser.error(str(error))
    return args


if __name__ == "__main__":
    main()
