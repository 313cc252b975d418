"""What `aggregation.overlap_steps` gains on a shaped link: `python -m benchmarks.overlap TEXT`.

Needs root, and a program that builds hosts from network namespaces (`--sites`). Three sites train a small
transformer on their thirds of a text. For each method, the steps sleep for so long that an exchange takes
about `--exchange-share` of their time. Overlap covers as many steps as an exchange has lasted. All arms run
about equally long. The target is the test loss with which the blocking arm ends, as the mean of its last
three rounds. `--torchft` needs `make peers`.
"""

import argparse
import json
import os
import secrets
import subprocess
import sys
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from math import ceil, inf
from pathlib import Path
from statistics import fmean
from tempfile import TemporaryDirectory
from typing import Any

from benchmarks.peers import PEERS_PYTHON
from benchmarks.support.goals import Goal, judge
from benchmarks.support.overlap_site import TORCHFT, Arm
from benchmarks.support.runs import environment

METHODS = ("diloco", "dpsgd", "sparseloco")
"""FedAvg is missing, since a server needs a coordinator, and these sites have none."""
NUM_SITES = 3
LOCAL_STEPS = 30
NUM_LAST = 3
TRIAL_ROUNDS = 8
LOG = "sites.log"
Train = Callable[[Arm], dict[str, Any]]


def main() -> None:
    """Build the hosts, and measure within them."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.overlap", description=__doc__)
    parser.add_argument("text", type=Path, metavar="TEXT", help="a text file, such as Tiny Shakespeare")
    parser.add_argument("--sites", type=Path, default=Path("../shared/sites"), help="(default: %(default)s)")
    parser.add_argument("--link", default="rate=10mbit,delay=20", help="of each site (default: %(default)s)")
    parser.add_argument("--methods", choices=METHODS, nargs="+", default=["diloco", "dpsgd"])
    parser.add_argument("--seeds", type=int, nargs="+", default=[11, 12, 13], help="(default: 11 12 13)")
    parser.add_argument("--rounds", type=int, default=30, help="of the blocking arm (default: %(default)s)")
    parser.add_argument("--exchange-share", type=float, default=0.9, help="(default: %(default)s)")
    parser.add_argument("--outer-momentum", type=float, default=0.7, help="(default: %(default)s)")
    parser.add_argument("--longer", type=int, nargs="*", default=[4], help="factors on the local steps")
    parser.add_argument("--torchft", action="store_true", help="also measure its Streaming DiLoCo")
    parser.add_argument("--inside", action="store_true", help=argparse.SUPPRESS)
    args = parser.parse_args()
    if args.inside:
        with sites(Path(os.environ["TEXT"]), PEERS_PYTHON if args.torchft else Path(sys.executable)) as train:
            goals = [goal for method in args.methods for goal in compare(train, method, args)]
        judge(goals)
    for file in (args.sites, args.text, *[PEERS_PYTHON] * args.torchft):
        if not file.is_file():
            parser.error(f"{file}: no such file")
    print(environment(), flush=True)
    variables = {"PYTHONPATH": str(Path(__file__).parents[1]), "TEXT": str(args.text.absolute())}
    hosts = [
        str(args.sites.absolute()),
        str(NUM_SITES),
        *(f"{n}:{args.link}" for n in range(NUM_SITES)),
        "--",
    ]
    command = [*hosts, sys.executable, "-m", "benchmarks.overlap", *sys.argv[1:], "--inside"]
    with TemporaryDirectory() as folder:
        sys.exit(subprocess.run(command, cwd=folder, env=os.environ | variables, check=False).returncode)


@contextmanager
def sites(text: Path, python: Path) -> Iterator[Train]:
    """Start a process on each host, and yield a function that lets them train an arm."""
    secret = secrets.token_hex(32)
    with ExitStack() as stack:
        log = stack.enter_context(Path(LOG).open("w"))
        processes = []
        for host in range(NUM_SITES):
            Path(f"host{host}/secret").write_text(secret)
            variables = {
                "RANK": host,
                "WORLD_SIZE": NUM_SITES,
                "MASTER_ADDR": "10.77.0.10",
                "MASTER_PORT": 29500,
                "OWN_ADDRESS": f"10.77.0.{10 + host}",
                "GLOO_SOCKET_IFNAME": "eth0",
                "RUST_LOG": "error",
                "TORCHFT_USE_OTEL": "false",
            }
            assignments = [f"{name}={value}" for name, value in variables.items()]
            command = [
                "on",
                str(host),
                "env",
                *assignments,
                str(python),
                "-m",
                "benchmarks.support.overlap_site",
                str(text),
            ]
            process = subprocess.Popen(
                command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log, text=True
            )
            processes.append(stack.enter_context(process))
            stack.callback(process.kill)

        def train(arm: Arm) -> dict[str, Any]:
            for process in processes:
                print(json.dumps(arm), file=process.stdin, flush=True)
            answers = [process.stdout.readline() if process.stdout else "" for process in processes]
            if not all(answers):
                raise SystemExit(f"{Path(LOG).read_text()[-3000:]}\na site has failed in {arm}")
            found: list[dict[str, Any]] = [json.loads(answer) for answer in answers]
            return found[0] | {"idle_share": fmean(one["idle_share"] for one in found)}

        yield train


def compare(train: Train, method: str, args: argparse.Namespace) -> Iterator[Goal]:
    """Print the figures of all arms of a method, and yield its goals."""
    exchange_wall_s = train(Arm(method, 1, 0, TRIAL_ROUNDS, 0.0, 0))["period_wall_s"]
    step_wall_s = exchange_wall_s / args.exchange_share / LOCAL_STEPS
    limit_wall_s = args.rounds * (LOCAL_STEPS * step_wall_s + exchange_wall_s)

    def train_for_limit(local_steps: int, overlap_steps: int, seed: int) -> dict[str, Any]:
        period_wall_s = local_steps * step_wall_s + (0 if overlap_steps else exchange_wall_s)
        rounds = round(limit_wall_s / period_wall_s)
        return train(Arm(method, local_steps, overlap_steps, rounds, step_wall_s, seed, args.outer_momentum))

    print(f"{method}: steps of {1e3 * step_wall_s:.1f} ms, exchanges of {exchange_wall_s:.2f} s", flush=True)
    figures = defaultdict[str, list[tuple[float, ...]]](list)
    for seed in args.seeds:
        found = {"blocking": train_for_limit(LOCAL_STEPS, 0, seed)}
        idle_share = found["blocking"]["idle_share"]
        overlap_steps = min(LOCAL_STEPS, ceil(LOCAL_STEPS * idle_share / (1 - idle_share)))
        print(f"  seed {seed}: {overlap_steps} of {LOCAL_STEPS} steps overlap")
        found["overlap"] = train_for_limit(LOCAL_STEPS, overlap_steps, seed)
        for factor in args.longer:
            found[f"blocking, {factor} times the steps"] = train_for_limit(factor * LOCAL_STEPS, 0, seed)
        blocking = found["blocking"]["curve"]
        target = fmean(loss for _, loss in blocking[-NUM_LAST:])
        for name, result in found.items():
            period_wall_s = result["period_wall_s"]
            idle_share = result["idle_share"]
            ratio = time_to(result["curve"], target) / time_to(blocking, target)
            last = [loss for end_s, loss in result["curve"] if end_s <= blocking[-1][0]][-1]
            figures[name].append((period_wall_s, idle_share, ratio, last))
            print(f"  seed {seed}, {name}: {describe(*figures[name][-1])}", flush=True)
    means = {name: [fmean(values) for values in zip(*rows, strict=True)] for name, rows in figures.items()}
    for name, mean in means.items():
        print(f"{method}, mean, {name}: {describe(*mean)}", flush=True)
    period_wall_s, idle_share, ratio, _ = means["overlap"]
    if method in ("diloco", "dpsgd"):
        yield Goal(f"idle share, {method}", idle_share, 0.1)
    if method == "diloco":
        yield Goal("time to the same loss over that without overlap", ratio, 0.7)
    if method == "diloco" and args.torchft:
        theirs = train(Arm(TORCHFT, LOCAL_STEPS, 0, 2 * TRIAL_ROUNDS, step_wall_s, 0))["period_wall_s"]
        print(f"torchft: period {theirs:.3f} s")
        yield Goal("period over that of torchft's Streaming DiLoCo", period_wall_s / theirs, 1.1)


def time_to(curve: list[tuple[float, float]], target: float) -> float:
    """Return when a curve first reaches a loss [s]."""
    return next((end_s for end_s, loss in curve if loss <= target), inf)


def describe(period_wall_s: float, idle_share: float, ratio: float, loss: float) -> str:
    """Return the figures of an arm as text."""
    return (
        f"period {period_wall_s:.3f} s, idle {idle_share:.0%}, time to the target {ratio:.2f}, "
        f"last loss {loss:.3f}"
    )


if __name__ == "__main__":
    main()
