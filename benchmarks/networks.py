"""Rounds of three sites over shaped links, against plain TCP: `python -m benchmarks.networks`.

Needs root, and a program that builds hosts from network namespaces (`--sites`). Host 0 has the coordinator
and the relay on a fast link. Training is left out, and so is the first round, in which TCP starts.
"""

import argparse
import json
import os
import secrets
import subprocess
import sys
from contextlib import ExitStack
from dataclasses import dataclass
from math import ceil
from operator import sub
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

from benchmarks.support.goals import Goal, judge
from benchmarks.support.runs import HIDDEN, environment
from coordinator.results.history.history import history
from coordinator.results.log.event_log import read_events
from protocol.wire.frame import HEADER_BYTES
from protocol.wire.messages.from_device import Report

SITES = (1, 2, 3)
LINKS = {"10 Mbit/s, 50 ms": (10, "delay=25"), "2 Mbit/s, 100 ms, 2 % loss": (2, "delay=50,loss=1")}
"""Rate [Mbit/s] and options of each site's access link; delay and loss of two of them add up."""
PARAMETERS = {"100k": 100_180, "1.6M": 1_593_810}
BITS = {"float32": 32, "rotated": 2}
ROUND_LIMIT, UPLOAD_LIMIT, RELAY_LIMIT = 1.1, 1.15, 1.25
MIN_ROUNDS, MAX_ROUNDS = 7, 100
"""Single rounds differ by a fifth, since the TCP connections of a site compete for its link."""
RUN_WALL_S = 3600
EXPERIMENT = """
devices = 3
rounds = {rounds}
data = {{kind = "synthetic", num_features = 784, num_samples = 400}}
model = {{kind = "mlp", norm = "none", hidden = {hidden}}}
training = {{local_steps = 1, evaluate_every = 0}}
codec = {{kind = "{codec}"}}
radio = {{kind = "ideal"}}
runtime = {{clock = "wall", site_files = "local", join_wall_s = 600}}
"""


@dataclass(frozen=True)
class CaseResult:
    """The results of one case."""

    frame_bytes: int
    round_wall_s: float
    upload_ratio: float
    """Bytes on a site's network interface over those of its frames."""
    plain_wall_s: float
    plain_upload_ratio: float


def main() -> None:
    """Measure all cases; exit with 1 if a goal is missed."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.networks", description=__doc__)
    parser.add_argument("--sites", type=Path, default=Path("../shared/sites"), help="(default: %(default)s)")
    parser.add_argument("--wall-s", type=float, default=30, help="least time of a run (default: %(default)s)")
    parser.add_argument("--params", choices=list(PARAMETERS), nargs="+", default=list(PARAMETERS))
    rates = [rate for rate, _ in LINKS.values()]
    parser.add_argument("--mbit-per-s", type=int, choices=rates, nargs="+", default=rates)
    parser.add_argument("--inside", help=argparse.SUPPRESS)
    args = parser.parse_args()
    if args.inside:
        print(json.dumps(vars(_measure_here(**json.loads(args.inside)))))
        return
    if not args.sites.is_file():
        parser.error(f"--sites {args.sites}: no such program")
    print(environment())
    goals = []
    for link, (rate, shape) in LINKS.items():
        if rate not in args.mbit_per_s:
            continue
        for params, codec in ((params, codec) for params in args.params for codec in BITS):
            estimate_s = 2 * PARAMETERS[params] * BITS[codec] / (rate * 1e6)
            rounds = min(MAX_ROUNDS, max(MIN_ROUNDS, ceil(args.wall_s / estimate_s)))
            case, name = {"params": params, "codec": codec, "rounds": rounds}, f"{params}, {codec}, {link}"
            options = f"rate={rate}mbit,{shape}"
            direct = _measure(args.sites, options, case | {"has_baseline": True})
            print(
                f"{name}: bound {16 * direct.frame_bytes / (rate * 1e6):.3f} s, plain TCP "
                f"{direct.plain_wall_s:.3f} s, Hearsay {direct.round_wall_s:.3f} s; upload over frames "
                f"{direct.plain_upload_ratio:.3f} and {direct.upload_ratio:.3f}; {rounds} rounds",
                flush=True,
            )
            goals.append(
                Goal(f"{name}: round over plain TCP", direct.round_wall_s / direct.plain_wall_s, ROUND_LIMIT)
            )
            if codec == "rotated":
                goals.append(Goal(f"{name}: upload over frames", direct.upload_ratio, UPLOAD_LIMIT))
            if (params, codec) == (args.params[0], "float32"):
                relayed = _measure(args.sites, f"{options},nat", case | {"has_baseline": False})
                goals.append(
                    Goal(
                        f"{name}: relayed over direct",
                        relayed.round_wall_s / direct.round_wall_s,
                        RELAY_LIMIT,
                    )
                )
    judge(goals)


def _measure(sites: Path, options: str, case: dict[str, object]) -> CaseResult:
    """Build the hosts, and measure one case among them."""
    hosts = [str(sites.absolute()), "4", *(f"{site}:{options}" for site in SITES), "--"]
    with TemporaryDirectory() as folder:
        done = subprocess.run(
            [*hosts, sys.executable, __file__, "--inside", json.dumps(case)],
            cwd=folder,
            env=os.environ | {"PYTHONPATH": str(Path(__file__).parents[1]), "PYTHONSAFEPATH": "1"},
            capture_output=True,
            text=True,
            timeout=RUN_WALL_S,
            check=False,
        )
    if done.returncode:
        raise SystemExit(f"{case}, {options}: {sites} ended with exit code {done.returncode}\n{done.stderr}")
    return CaseResult(**json.loads(done.stdout))


def _measure_here(params: str, codec: str, rounds: int, *, has_baseline: bool) -> CaseResult:
    Path("host0/run.toml").write_text(EXPERIMENT.format(rounds=rounds, hidden=HIDDEN[params], codec=codec))
    secret = secrets.token_hex(32)
    for host in (0, *SITES):
        Path(f"host{host}/secret").write_text(secret)
    run = ("coordinator", "run", "run.toml", "--listen", "tcp://0.0.0.0:5555", "--out", "run", "--no-figure")
    join = ("node", "--coordinator", f"tcp://{_address(0)}:5555", "--connect-wall-s", "600")
    with ExitStack() as stack:
        processes = [
            stack.enter_context(
                subprocess.Popen(_on(host, "-m", *command, "--secret", "secret"), stdout=sys.stderr)
            )
            for host, command in ((0, run), *((site, join) for site in SITES))
        ]
        if processes[0].wait():
            raise SystemExit("the run has failed")
    events = list(read_events(Path("host0/run")))
    reports = [event for event in events if isinstance(event, Report)]
    if any(link.missing for report in reports for link in report.links.values()):
        raise SystemExit("frames are missing")
    frame_bytes = HEADER_BYTES + history(events).started.payload_bytes
    frames_bytes, sent_bytes = 2 * rounds * frame_bytes, _sent_bytes()
    plain_wall_s = _plain_wall_s(frame_bytes, rounds) if has_baseline else 0.0
    return CaseResult(
        frame_bytes=frame_bytes,
        round_wall_s=median(one.wall_s - one.stages_wall_s.train for one in reports if one.round),
        upload_ratio=median(sent_bytes) / frames_bytes,
        plain_wall_s=plain_wall_s,
        plain_upload_ratio=median(map(sub, _sent_bytes(), sent_bytes)) / frames_bytes,
    )


def _sent_bytes() -> list[int]:
    return [int(subprocess.check_output(["traffic", str(site)]).split()[0]) for site in SITES]


def _plain_wall_s(frame_bytes: int, rounds: int) -> float:
    program = "import sys, benchmarks.support.plain_tcp as plain; plain.main(*sys.argv[1:])"
    with ExitStack() as stack:
        processes = []
        for number, site in enumerate(SITES):
            command = _on(
                site, "-c", program, *map(str, (number, frame_bytes, rounds)), *map(_address, SITES)
            )
            process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
            processes.append(stack.enter_context(process))
            assert process.stdout is not None
            process.stdout.readline()
        for process in processes:
            print(file=process.stdin, flush=True)
        return median(float(process.communicate()[0]) for process in processes)


def _on(host: int, *arguments: str) -> list[str]:
    return ["on", str(host), sys.executable, *arguments]


def _address(host: int) -> str:
    return f"10.77.0.{10 + host}"


if __name__ == "__main__":
    main()
