"""`hearsay bench latency --link` against real links: `python -m benchmarks.link_predictions`.

Needs root, and a program that builds hosts from network namespaces (`--sites`). The coordinator and each of
four devices have a host with the same shaped link. The steps sleep, so the cores matter little.
"""

import argparse
import os
import random
import secrets
import shutil
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

from benchmarks.support.goals import Goal, judge
from hearsay.bench.cases import WARMUP_ROUNDS
from hearsay.bench.record import period_wall_s, read

RATES_MBIT = (5, 10, 20, 50, 100)
DELAYS_MS = (2, 10, 20, 50)
HIDDEN = (32, 64, 128, 256)
"""The hidden units of the perceptron; each has 795 parameters."""
CODECS = ("codec.kind=float32", "codec.kind=float16", "codec.kind=int8", "codec.kind=rotated")
EXCHANGES = ("graph.kind=ring", "graph.kind=complete", "graph.kind=star", "aggregation.kind=server")
EVALUATIONS = ("training.evaluate_every=0", "training.evaluate=split", "training.evaluate=mean")
ADVISED = ("codec.kind=float32,int8,rotated", "graph.kind=ring,complete")
DEVICES, RUN_WALL_S = 4, 1800
ROUNDS = 20
"""The cost of automatic checkpoints depends on the length of a run, so the links carry all of it."""
MAX_ERROR, USUAL_ERROR, MAX_UNUSUAL_SHARE, MAX_ADVISED_RATIO = 0.35, 0.2, 1 / 6, 1.1
EXPERIMENT = """
devices = {devices}
rounds = {rounds}
data = {{kind = "synthetic", num_features = 784, num_samples = 400, max_test_samples = 8}}
model = {{kind = "sleeping_model:perceptron", hidden = {hidden}}}
training = {{local_steps = 3}}
radio = {{kind = "ideal"}}
runtime = {{clock = "wall", join_wall_s = 600}}
"""
ENVIRONMENT = os.environ | {"PYTHONPATH": str(Path(__file__).parents[1]), "PYTHONSAFEPATH": "1"}
BENCH = (sys.executable, "-m", "coordinator", "bench", "latency", "--repeats=1")
DEVICE = """
import os, runpy, scipy.special, torch._dynamo, node.process
while os.fork():
    os.wait()
runpy.run_module("node", run_name="__main__")
"""
"""A device that joins every run, and loads torch only once."""


class Trial(NamedTuple):
    """A model, a link, and the axes of the benchmark."""

    hidden: int
    rate_mbit: int
    delay_ms: int
    axes: tuple[str, ...]

    @property
    def link(self) -> str:
        """The value of `--link`."""
        return f"{self.rate_mbit}mbit,{self.delay_ms}ms"

    def __str__(self) -> str:
        return f"{self.link}, {795 * self.hidden + 10:,} parameters"


def main() -> None:
    """Predict and measure random cases; exit with 1 if predictions or advice are too far off."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.link_predictions", description=__doc__)
    parser.add_argument("--sites", type=Path, default=Path("../shared/sites"), help="(default: %(default)s)")
    parser.add_argument("--seed", type=int, default=1, help="of the cases (default: %(default)s)")
    parser.add_argument("--cases", type=int, default=12, help="(default: %(default)s)")
    parser.add_argument("--advised", type=int, default=2, help="the cases that also vary codec and graph")
    parser.add_argument("--tcp", choices=("bbr", "reno"), default="bbr", help="the congestion control")
    parser.add_argument("--inside", nargs="+", help=argparse.SUPPRESS)
    args = parser.parse_args()
    if args.inside:
        _measure_here(args.inside, args.tcp)
        return
    if not args.sites.is_file():
        parser.error(f"--sites {args.sites}: no such program")
    rng = random.Random(args.seed)  # noqa: S311
    trials = [_draw(rng) for _ in range(args.cases)]
    errors = [
        abs(predicted_s / real_s - 1)
        for trial in trials
        for predicted_s, real_s in _periods_s(trial, args.sites, args.tcp)
    ]
    goals = [
        Goal("largest error", max(errors), MAX_ERROR),
        Goal(
            "share of errors above 20 %",
            sum(e > USUAL_ERROR for e in errors) / len(errors),
            MAX_UNUSUAL_SHARE,
        ),
    ]
    for trial in trials[: args.advised]:
        periods_s = _periods_s(trial._replace(axes=ADVISED), args.sites, args.tcp)
        ratio = min(periods_s)[1] / min(real_s for _, real_s in periods_s)
        goals.append(Goal(f"{trial}: the advised case over the fastest", ratio, MAX_ADVISED_RATIO))
    judge(goals)


def _draw(rng: random.Random) -> Trial:
    axes = tuple(map(rng.choice, (CODECS, EXCHANGES, EVALUATIONS)))
    return Trial(rng.choice(HIDDEN), rng.choice(RATES_MBIT), rng.choice(DELAYS_MS), axes)


def _periods_s(trial: Trial, sites: Path, tcp: str) -> list[tuple[float, float]]:
    """Print and return the predicted and the measured period of each case of a trial."""
    shape = f"all:rate={trial.rate_mbit}mbit,delay={trial.delay_ms / 2:g}"  # a frame passes two links
    with TemporaryDirectory() as name:
        folder = Path(name)
        (folder / "run.toml").write_text(
            EXPERIMENT.format(devices=DEVICES, rounds=ROUNDS, hidden=trial.hidden)
        )
        shutil.copy(Path(__file__).parent / "support" / "sleeping_model.py", folder)
        options = ("--rounds=4", f"--link={trial.link}", "--out=out")
        predicted = _run([*BENCH, "run.toml", *trial.axes, *options], folder, "out")
        inside = [sys.executable, __file__, "--tcp", tcp, "--inside", *trial.axes]
        real = _run([str(sites.absolute()), str(DEVICES + 1), shape, "--", *inside], folder, "host0/out")
    for settings, predicted_s in predicted.items():
        print(
            f"{trial}, {', '.join(settings)}: {predicted_s:.2f} s predicted, "
            f"{real[settings]:.2f} s measured, {predicted_s / real[settings] - 1:+.0%}",
            flush=True,
        )
    return [(predicted[settings], real[settings]) for settings in predicted]


def _run(command: list[str], folder: Path, out: str) -> dict[tuple[str, ...], float]:
    """Run a command that writes a benchmark to `out`; return the period of each case by its settings."""
    done = subprocess.run(
        command, cwd=folder, env=ENVIRONMENT, capture_output=True, text=True, timeout=RUN_WALL_S, check=False
    )
    if done.returncode:
        raise SystemExit(f"{command[0]} ended with exit code {done.returncode}\n{done.stderr}")
    return {case.case.settings: period_wall_s(case) for case in read(folder / out).cases}


def _measure_here(axes: list[str], tcp: str) -> None:
    """Start the devices, which end with their hosts, and run the benchmark on host 0."""
    secret = secrets.token_hex(32)
    join = ("--coordinator=tcp://10.77.0.10:5555", "--secret=secret", "--connect-wall-s=600", "--parts=..")
    for host in range(DEVICES + 1):
        Path(f"host{host}/secret").write_text(secret)
        on = ("on", str(host))
        subprocess.run([*on, "sysctl", "-qw", f"net.ipv4.tcp_congestion_control={tcp}"], check=True)
        if host:
            subprocess.Popen([*on, sys.executable, "-c", DEVICE, *join], start_new_session=True)
    listen = (
        "--listen=tcp://0.0.0.0:5555",
        "--secret=secret",
        f"--rounds={ROUNDS - WARMUP_ROUNDS}",
        "--out=out",
    )
    subprocess.run(["on", "0", *BENCH, "../run.toml", *axes, *listen], check=True)


if __name__ == "__main__":
    main()
