"""`hearsay bench latency --link` against real links: `python -m benchmarks.link_predictions`.

Needs root, and a program that builds hosts from network namespaces (`--sites`). Host 0 has the coordinator
on a fast link, and each of four further hosts has a device. The steps sleep, so the cores matter little.
"""

import argparse
import os
import secrets
import shutil
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

from benchmarks.support.goals import Goal, judge
from hearsay.bench.record import Measurement, read

METHODS = ("dpsgd", "fedavg", "diloco", "sparseloco")
LINKS = {"100mbit,40ms": 128, "20mbit,5ms": 128, "5mbit,50ms": 64}
"""The hidden units of the model on each link; each has 795 parameters."""
DEVICES, ROUNDS, MAX_ERROR, RUN_WALL_S = 4, 10, 0.35, 1800
EXPERIMENT = """
devices = {devices}
data = {{kind = "synthetic", num_features = 784, num_samples = 400, max_test_samples = 1}}
model = {{kind = "sleeping_model:perceptron", hidden = {hidden}}}
training = {{local_steps = 3, evaluate_every = 0}}
radio = {{kind = "ideal"}}
runtime = {{clock = "wall", site_files = "local", checkpoint_every = 0, join_wall_s = 600}}
"""
ENVIRONMENT = os.environ | {"PYTHONPATH": str(Path(__file__).parents[1]), "PYTHONSAFEPATH": "1"}
BENCH = (sys.executable, "-m", "coordinator", "bench", "latency", "--repeats=1", f"--rounds={ROUNDS}")
DEVICE = """
import os, runpy, scipy.special, torch._dynamo, node.process
while os.fork():
    os.wait()
runpy.run_module("node", run_name="__main__")
"""
"""A device that joins every run, and loads torch only once."""


def main() -> None:
    """Predict and measure all cases; exit with 1 if a prediction is too far off."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.link_predictions", description=__doc__)
    parser.add_argument("--sites", type=Path, default=Path("../shared/sites"), help="(default: %(default)s)")
    parser.add_argument("--methods", choices=METHODS, nargs="+", default=METHODS)
    parser.add_argument("--links", choices=list(LINKS), nargs="+", default=list(LINKS))
    parser.add_argument("--tcp", choices=("bbr", "reno"), default="bbr", help="the congestion control")
    parser.add_argument("--inside", action="store_true", help=argparse.SUPPRESS)
    args = parser.parse_args()
    methods = f"--method={','.join(args.methods)}"
    if args.inside:
        _measure_here(methods, args.tcp)
        return
    if not args.sites.is_file():
        parser.error(f"--sites {args.sites}: no such program")
    goals = []
    for link in args.links:
        inside = [sys.executable, __file__, "--inside", "--tcp", args.tcp, "--methods", *args.methods]
        with TemporaryDirectory() as name:
            folder = Path(name)
            (folder / "run.toml").write_text(EXPERIMENT.format(devices=DEVICES, hidden=LINKS[link]))
            shutil.copy(Path(__file__).parent / "support" / "sleeping_model.py", folder)
            real = _measurements([*_hosts(args.sites, link), *inside], folder, "host0/out")
            local = _measurements([*BENCH, "run.toml", methods, f"--link={link}", "--out=out"], folder, "out")
        for method in args.methods:
            predicted_s = local[method].predictions[0].period_wall_s
            real_s = real[method].usual_period_wall_s
            print(
                f"{link}, {method}: period {predicted_s:.3f} s predicted, {real_s:.3f} s measured; "
                f"without training {predicted_s - local[method].all_devices.stages['train'].mean:.3f} s "
                f"and {real_s - real[method].all_devices.stages['train'].mean:.3f} s",
                flush=True,
            )
            goals.append(Goal(f"{link}, {method}: error", abs(predicted_s / real_s - 1), MAX_ERROR))
    judge(goals)


def _hosts(sites: Path, link: str) -> list[str]:
    """Return the start of a command that runs beside the hosts."""
    rate, delay = link.removesuffix("ms").split(",")
    shape = f"rate={rate},delay={float(delay) / 2:g}"  # a frame passes the links of two hosts
    return [str(sites.absolute()), str(DEVICES + 1), *(f"{n + 1}:{shape}" for n in range(DEVICES)), "--"]


def _measurements(command: list[str], folder: Path, out: str) -> dict[str, Measurement]:
    """Run a command that writes a benchmark to `out`; return the measurement of each method."""
    done = subprocess.run(
        command, cwd=folder, env=ENVIRONMENT, capture_output=True, text=True, timeout=RUN_WALL_S, check=False
    )
    if done.returncode:
        raise SystemExit(f"{command[0]} ended with exit code {done.returncode}\n{done.stderr}")
    return {one.case.method: one.measurements[0] for one in read(folder / out).cases}


def _measure_here(methods: str, tcp: str) -> None:
    """Start the devices, which end with their hosts, and run the benchmark on host 0."""
    secret = secrets.token_hex(32)
    join = ("--coordinator=tcp://10.77.0.10:5555", "--secret=secret", "--connect-wall-s=600", "--parts=..")
    for host in range(DEVICES + 1):
        Path(f"host{host}/secret").write_text(secret)
        on = ("on", str(host))
        subprocess.run([*on, "sysctl", "-qw", f"net.ipv4.tcp_congestion_control={tcp}"], check=True)
        if host:
            subprocess.Popen([*on, sys.executable, "-c", DEVICE, *join], start_new_session=True)
    listen = ("--listen=tcp://0.0.0.0:5555", "--secret=secret", "--out=out")
    subprocess.run(["on", "0", *BENCH, "../run.toml", methods, *listen], check=True)


if __name__ == "__main__":
    main()
