"""Runs random plans of faults, one after the other: `python tests/tools/chaos.py --plans 200 --first 1`.

Each seed has a plan: devices that are killed, stopped, slow, mute or cut off, and in most runs a
SIGKILL of the coordinator, or of everything, after which `hearsay resume` continues. Every run has to end
by itself, with the parameters of all living devices, every frame in its log, and nothing left on the host.
"""

import argparse
import json
import os
import subprocess
import sys
import tempfile
from dataclasses import dataclass
from pathlib import Path
from time import monotonic
from unittest.mock import patch

import numpy as np
import pytest
import tomli_w

from coordinator.results.log.event_log import read_lines
from protocol.experiment import methods
from protocol.experiment.robust_rules import ROBUST_RULES
from protocol.experiment.toml_file import load
from protocol.topology.topology import Topology
from tests.support.runs import SMALL, end_session, events, session, wait_until

ROUNDS = 40
HANG_WALL_S = 300
"""Several times what the slowest plan takes on an idle machine."""
METHODS = {
    "gossip": {},
    "asynchronous": {"aggregation": {"staleness_rounds": 2}, "radio": {"symmetric": False}},
    "tree": {"aggregation": {"kind": "tree", "epoch_rounds": 10}, "radio": {"arq": "selective_repeat"}},
    "analog": {"radio": {"kind": "analog"}},
}
CHANGING = {
    "in range": {"graph": {"range_m": 45}, "mobility": {"round_s": 5}},
    "pairs": {"graph": {"kind": "random_pairs"}, "codec": {"kind": "rotated"}},
    "exponential": {"graph": {"kind": "exponential"}, "radio": {"symmetric": False}},
    "one way": {"graph": {"fanout": 2}, "aggregation": {"method": "push_sum"}},
    "sleep": {"graph": {"sleep_share": 0.3}, "radio": {"arq": "selective_repeat"}},
}
"""Every fourth plan has one of these graphs, in turn."""
KINDS = ("kill", "pause", "slow", "mute", "partition", "corrupt")
NAMES = (*methods.METHODS, *ROBUST_RULES)
"""Every other plan has one of these, in turn."""
VICTIMS = ("", "coordinator", "everything")


@dataclass(frozen=True)
class Plan:
    """What happens in one run."""

    method: str
    devices: int
    faults: list[dict]
    victim: str
    """What is killed from outside; empty: nothing."""
    round: int
    """Round in which that happens."""
    name: str
    """Name of a method or a robust rule, in place of `method`; empty: none."""

    @classmethod
    def draw(cls, seed):
        rng = np.random.default_rng(seed)
        devices = int(rng.integers(6, 13))
        faults = [cls._draw_fault(rng, devices) for _ in range(rng.integers(1, 5))]
        victim = VICTIMS[rng.integers(len(VICTIMS))]
        method, round_ = list(METHODS)[rng.integers(len(METHODS))], int(rng.integers(1, 30))
        if seed % 4 == 3:
            method = list(CHANGING)[seed // 4 % len(CHANGING)]
        name = NAMES[seed // 2 % len(NAMES)] if seed % 2 == 0 else ""
        return cls("gossip" if name else method, devices, faults, victim, round_, name)

    @staticmethod
    def _draw_fault(rng, devices):
        kind = KINDS[rng.integers(len(KINDS))]
        number = rng.integers(1, devices // 2 + 1 if kind == "partition" else 3)
        fault = {
            "kind": kind,
            "devices": rng.choice(devices, number, replace=False).tolist(),
            "round": int(rng.integers(ROUNDS - 1)),
        }
        if kind in ("pause", "slow"):
            fault["wall_s"] = round(float(rng.uniform(0.05, 3 if kind == "pause" else 0.5)), 2)
        if kind not in ("pause", "kill"):
            fault["rounds"] = int(rng.integers(1, 5))
        return fault

    def experiment(self):
        """Return the experiment as TOML."""
        runtime = {"liveness_wall_s": 2, "checkpoint_every": 5}
        table = {"runtime": runtime, "log": {"roll_bytes": 100_000}, "fault": self.faults}
        method = {section: dict(settings) for section, settings in (METHODS | CHANGING)[self.method].items()}
        method.setdefault("radio", {})["tx_power_dbm"] = 0
        text = SMALL.replace("[radio]\ntx_power_dbm = 0\n", "")
        text = text.replace("devices = 4\nrounds = 6", f"devices = {self.devices}\nrounds = {ROUNDS}")
        if "codec" in method:  # a block of two bits needs a larger packet
            text = text.replace("[codec]\npacket_bytes = 64\n", "")
            method["codec"]["packet_bytes"] = 80
        if self.name in ROBUST_RULES:
            method |= {"aggregation": {"rule": self.name}, "graph": {"kind": "complete"}}
            table["attack"] = [{"kind": "alie", "devices": [1]}]
        elif self.name:
            # FedProx needs a second step, and a block of two bits a larger packet.
            text = text.replace("local_steps = 1", "local_steps = 2").replace("bytes = 64", "bytes = 80")
            text = f'method = "{self.name}"\n{text}'
        return text + tomli_w.dumps(method | table)


def run_plan(seed, folder, start=None):
    """Carry out a plan in an empty folder; return it, and what went wrong, or an empty text.

    start: starts commands instead of a new Python.
    """
    plan, out, temporary = Plan.draw(seed), folder / "run", folder / "tmp"
    file = folder / "plan.toml"
    file.write_text(plan.experiment())
    temporary.mkdir()
    environment = {"TMPDIR": str(temporary), "XDG_STATE_HOME": str(folder)}
    begun = monotonic()

    def command(*arguments):
        return subprocess.Popen(
            [sys.executable, "-P", "-m", "coordinator", *map(str, arguments)],
            env=os.environ | environment,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.PIPE,
            text=True,
            start_new_session=True,
        )

    def begin(*arguments):
        with patch.dict(os.environ, environment):
            return (start or command)(*arguments, "--no-figure")

    process = first = begin("run", file, "--out", out)
    try:
        if plan.victim:
            wait_until(lambda: _has_reached(out, plan.round), process, HANG_WALL_S)
            if process.poll() is None:
                if plan.victim == "coordinator":
                    process.kill()
                    process.wait()  # its devices still hold stderr
                else:
                    end_session(process)
                    wait_until(lambda: not session(process))
                process = begin("resume", out)
        _, stderr = process.communicate(timeout=HANG_WALL_S)
        wait_until(lambda: not session(process) and not session(first))  # all processes end by themselves
    except (subprocess.TimeoutExpired, pytest.fail.Exception):
        return plan, f"hangs after {monotonic() - begun:.0f} s"
    finally:
        end_session(process)
        end_session(first)
    left = {*temporary.iterdir(), *out.rglob(".*"), *folder.glob("hearsay/*")}
    left -= {*temporary.glob("torchinductor_*")}  # a cache that torch keeps for all processes of a user
    return plan, _complaint(process, stderr, out) or (f"left behind: {left}" if left else "")


def _has_reached(out, round_):
    return any(event["round"] >= round_ for event in events(out, "report"))


def _complaint(process, stderr, out):
    """Return what is wrong with an ended run; empty if nothing is."""
    if process.returncode:
        return f"exit code {process.returncode}: {stderr.strip().splitlines()[-1:]}"
    summary = json.loads((out / "summary.json").read_text())
    lost = set()
    for line in read_lines(out):
        match json.loads(line):
            case {"kind": "died", "device": device}:
                lost.add(device)
            case {"kind": "returned", "device": device}:
                lost.discard(device)
            case {"kind": "resumed", "returned": devices}:
                lost -= set(devices)
    living, returned = set(range(summary["devices"])) - lost, {e["device"] for e in events(out, "returned")}
    if missing := [device for device in living if not (out / f"device-{device}.safetensors").is_file()]:
        return f"no parameters of {missing}"
    reported = {device: [] for device in living}
    for event in events(out, "report"):
        reported.setdefault(event["device"], []).append(event["round"])
    # A device may return when its neighbours have finished: it takes their parameters, and has no round left.
    if gaps := [d for d in living - returned if max(reported[d], default=0) < ROUNDS - 1]:
        return f"reports of {gaps} end early"
    if twice := [device for device, rounds in reported.items() if len(set(rounds)) < len(rounds)]:
        return f"rounds of {twice} count twice"
    unharmed = living - {event["device"] for event in events(out, "died")}
    if gaps := [device for device in unharmed if len(reported[device]) < ROUNDS]:
        return f"rounds of {gaps} are missing"
    return next(_unaccounted_frames(out, is_synchronous=summary["stale_rounds_mean"] is None), "")


def _unaccounted_frames(out, *, is_synchronous):
    """Yield the frames of which the logs of sender and receiver disagree.

    A frame that was sent has arrived, or the receiver says why not. A frame that has arrived was sent.
    """
    reports = {(report["device"], report["round"]): report for report in events(out, "report")}
    edges = [tuple(edge["devices"]) for edge in events(out, "started")[0]["edges"]]
    topology = Topology(load(out / "experiment.toml"), edges)
    ways = [
        zip(k.senders.tolist(), k.receivers.tolist(), strict=True) for k in map(topology.at, range(ROUNDS))
    ]
    for round_, sender, receiver in ((round_, *way) for round_, its in enumerate(ways) for way in its):
        if (sender, round_) not in reports or (receiver, round_) not in reports:  # one of them was dead
            continue
        sent = reports[sender, round_]["links"].get(str(receiver), {}).get("packets_sent")
        link = reports[receiver, round_]["links"].get(str(sender))
        frame = f"frame of round {round_} from {sender} to {receiver}"
        if link is None:  # along a tree, a device listens to some neighbours only
            if reports[receiver, round_]["averaged"] is None:
                yield f"{frame}: not in the receiver's report"
        elif is_synchronous and sent and not (link["attempts"] or link["missing"]):
            yield f"{frame}: neither received nor missing"
        elif is_synchronous and link["attempts"] and not sent:
            yield f"{frame}: received, but not sent"


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--plans", type=int, default=200, help="number of plans")
    parser.add_argument("--first", type=int, default=1, help="seed of the first plan")
    chosen = parser.parse_args()
    failed = {}
    for seed in range(chosen.first, chosen.first + chosen.plans):
        begun = monotonic()
        with tempfile.TemporaryDirectory(prefix=f"chaos-{seed}-") as folder:
            plan, complaint = run_plan(seed, Path(folder))
        faults = ", ".join(fault["kind"] for fault in plan.faults)
        killed = f"SIGKILL of {plan.victim} in round {plan.round}" if plan.victim else "not interrupted"
        sys.stdout.write(
            f"{seed:5} {plan.name or plan.method:12} {plan.devices:2} devices, {monotonic() - begun:5.1f} s  "
            f"{complaint or 'complete'}  ({faults}; {killed})\n"
        )
        sys.stdout.flush()
        failed |= {seed: complaint} if complaint else {}
    hangs, litter = (sum(one.startswith(word) for one in failed.values()) for word in ("hangs", "left"))
    sys.stdout.write(
        f"{chosen.plans} plans: {hangs} hangs, {len(failed) - hangs - litter} lost results, "
        f"{litter} with files left behind {list(failed) or ''}\n"
    )
    return bool(failed)


if __name__ == "__main__":
    sys.exit(main())
