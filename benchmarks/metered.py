"""Bytes on the network interface of a site that sends no frames: `python -m benchmarks.metered`.

All cases run at once, on hosts made of network namespaces, which need iproute2 and no root. The counts cover
both directions, with Ethernet, IP and TCP headers, keepalives and ARP.
"""

import argparse
import os
import subprocess
import sys
from contextlib import ExitStack
from dataclasses import dataclass
from itertools import count
from pathlib import Path
from tempfile import TemporaryDirectory
from time import monotonic, sleep

from benchmarks.support.goals import Goal, judge

LIMIT_MB_PER_DAY = 2
START_WALL_S = 600
HEARSAY = (sys.executable, "-P", "-m", "coordinator")
EXPERIMENT = """
devices = 3
graph = {{kind = "complete"}}
data = {{kind = "synthetic", num_samples = 300}}
model = {{kind = "slow.py:build"}}
radio = {{kind = "ideal"}}
training = {{local_steps = 10000}}
runtime = {{site_files = "local", join_wall_s = 86400, keepalive_wall_s = {}, liveness_wall_s = {}}}
"""
MODEL = """
import itertools, time, torch

def build(sample_shape, num_classes):
    model, steps = torch.nn.Linear(sample_shape[0], num_classes), itertools.count()
    model.register_forward_hook(lambda *_: print(f"step {next(steps)}", flush=True) or time.sleep(0.5))
    return model
"""
_NUMBERS = count(1)


@dataclass(frozen=True)
class Case:
    """A run of three devices. coordinator: `up`, `down`, `killed` during the steps, or `none`."""

    name: str
    num_sites: int
    coordinator: str
    ready: str = "step 10"
    """What each site prints when it has reached the state to measure."""
    is_relayed: bool = False


CASES = (
    Case("waiting, coordinator down", 1, "down", "waiting for hearsay run"),
    Case("waiting, coordinator up", 1, "up", "joined run"),
    Case("waiting, no coordinator", 2, "none", "waits for"),
    Case("long steps", 3, "up"),
    Case("long steps, relayed", 3, "up", is_relayed=True),
    Case("long steps, coordinator down", 3, "killed"),
    Case("long steps, no coordinator", 3, "none"),
)


def _ip(*commands: str) -> None:
    for command in commands:
        subprocess.run(["ip", *command.split()], check=True)


def _new_host() -> str:
    """Return the address of a new host, which is also its name. As on a modem, it hears only its router."""
    number = next(_NUMBERS)
    host, router = f"10.9.{number}.2", f"10.9.{number}.1"
    _ip(f"netns add {host}", f"link add to{number} type veth peer name cable netns {host}")
    for where, name, address in (("", f"to{number}", router), (f"-n {host}", "cable", host)):
        _ip(f"{where} address add {address}/24 dev {name}", f"{where} link set {name} up")
    _ip(f"-n {host} link set lo up", f"-n {host} route add default via {router}")
    return host


def _start(case: Case, keepalive_s: int, stack: ExitStack) -> list["subprocess.Popen[bytes]"]:
    """Bring the sites of a case into their state, and return their processes."""
    folder = Path(stack.enter_context(TemporaryDirectory()))
    (folder / "experiment.toml").write_text(EXPERIMENT.format(keepalive_s, max(30, 4 * keepalive_s)))
    (folder / "slow.py").write_text(MODEL)
    centre, *hosts = (_new_host() for _ in range(4))

    def start(host: str, *arguments: str) -> "subprocess.Popen[bytes]":
        command = ["ip", "netns", "exec", host, *HEARSAY, *arguments]
        variables = os.environ | {"XDG_STATE_HOME": str(folder)}
        with (folder / host).open("w") as log:
            process = subprocess.Popen(command, cwd=folder, env=variables, stdout=log, stderr=log)
        stack.callback(stack.enter_context(process).kill)
        return process

    peers = ["--no-coordinator", *(f"--peer={n}={host}:7470" for n, host in enumerate(hosts))]
    if start(centre, "invite", *peers if case.coordinator == "none" else [f"--address={centre}:7470"]).wait():
        raise SystemExit((folder / centre).read_text())
    if case.is_relayed:
        _ip(*(f"rule add from {one} to {other} blackhole" for one in hosts for other in hosts))
    if case.coordinator in ("up", "killed"):
        coordinator = start(centre, "run", "experiment.toml", "--no-figure")
        _wait_for("waiting at", folder / centre, coordinator)
    sites = [
        start(
            host, "join", f"experiment.invitations/device-{n}.invitation", f"--keepalive-wall-s={keepalive_s}"
        )
        for n, host in enumerate(hosts[: case.num_sites])
    ]
    for host, site in zip(hosts, sites, strict=False):
        _wait_for(case.ready, folder / host, site)
    if case.coordinator == "killed":
        coordinator.kill()
    return sites


def _wait_for(text: str, log: Path, process: "subprocess.Popen[bytes]") -> None:
    deadline = monotonic() + START_WALL_S
    while text not in log.read_text():
        if process.poll() is not None or monotonic() > deadline:
            raise SystemExit(f"expected {text!r}:\n{log.read_text()}")
        sleep(0.2)


def _count_bytes(site: "subprocess.Popen[bytes]") -> int:
    if site.poll() is not None:
        raise SystemExit(f"a site has ended: {site.args!r}")
    fields = Path(f"/proc/{site.pid}/net/dev").read_text().partition("cable:")[2].split()
    return int(fields[0]) + int(fields[8])


def main() -> None:
    """Measure the busiest site of each case over two keepalive intervals, and at least a minute."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.metered", description=__doc__)
    parser.add_argument("--keepalive-wall-s", type=int, default=240, help="0: the default settings")
    parser.add_argument("--case", action="append", choices=[one.name for one in CASES], help="default: all")
    parser.add_argument("--inside", action="store_true", help=argparse.SUPPRESS)
    args = parser.parse_args()
    if not args.inside:
        setup = 'mount -t tmpfs none /run && echo 1 > /proc/sys/net/ipv4/ip_forward && exec "$@" --inside'
        sys.exit(subprocess.call(["unshare", "-rnm", "sh", "-c", setup, "sh", *sys.orig_argv]))
    cases = [one for one in CASES if not args.case or one.name in args.case]
    wall_s = max(60, 2 * args.keepalive_wall_s)
    with ExitStack() as stack:
        sites = {case.name: _start(case, args.keepalive_wall_s, stack) for case in cases}
        print(f"all sites have started; the measurement takes {1.5 * wall_s:g} s", flush=True)
        sleep(wall_s / 2)  # the pauses between dials grow to their limit
        before = {site: _count_bytes(site) for group in sites.values() for site in group}
        sleep(wall_s)
        used = {name: max(_count_bytes(one) - before[one] for one in group) for name, group in sites.items()}
    judge(Goal(f"{name} [MB a day]", n / wall_s * 86_400 / 1e6, LIMIT_MB_PER_DAY) for name, n in used.items())


if __name__ == "__main__":
    main()
