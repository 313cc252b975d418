"""Plans on one host: devices that are killed, stopped, slow, mute or cut off.

Most runs also get a SIGKILL of the coordinator, or of everything, after which `hearsay resume` continues.
"""

import os
import re
import subprocess
from contextlib import ExitStack
from dataclasses import dataclass, replace
from unittest.mock import patch

import numpy as np
import pytest
import tomli_w

from protocol.experiment.files import methods
from protocol.experiment.sections.aggregation import ROBUST_RULES
from tests.support.preloaded import HEARSAY
from tests.support.runs import SMALL, end_session, events, session, wait_until
from tests.support.stacks import stacks
from tests.tools.chaos.audit import audit

ROUNDS = 40
CHECKPOINT_ROUNDS = 5
HANG_WALL_S = 300
"""Several times what the slowest plan takes on an idle machine."""
METHODS = {
    "gossip": {},
    "asynchronous": {"aggregation": {"staleness_rounds": 2}, "radio": {"symmetric": False}},
    "tree": {"aggregation": {"kind": "tree", "epoch_rounds": 10}, "radio": {"arq": "selective_repeat"}},
    "analog": {"radio": {"kind": "analog"}},
}
SERVERS = {
    "analog server": {"aggregation": {"kind": "server", "participation": 0.7}, "radio": {"kind": "analog"}},
    "CSMA server": {"aggregation": {"kind": "server", "participation": 0.7}, "radio": {"access": "csma"}},
    "server with a deadline": {
        "aggregation": {"kind": "server", "round_deadline_air_s": 0.2},
        "device": {"cpu_hz": {"low": 2e8, "high": 2e9}},
        "budget": {"joules": 100},  # enough for all rounds, which the audit expects
    },
    "compressed server": {
        "aggregation": {"kind": "server", "participation": 0.7},
        "codec": {"kind": "rotated"},
    },
    "compressed tree": {"aggregation": {"kind": "tree", "epoch_rounds": 10}, "codec": {"kind": "rotated"}},
}
"""Every eighth plan has one of these, in turn."""
CHANGING = {
    "in range": {"graph": {"range_m": 45}, "mobility": {"round_s": 5}},
    "pairs": {"graph": {"kind": "random_pairs"}, "codec": {"kind": "rotated"}},
    "exponential": {"graph": {"kind": "exponential"}, "radio": {"symmetric": False}},
    "one way": {"graph": {"fanout": 2}, "aggregation": {"method": "push_sum"}, "codec": {"kind": "int8"}},
    "sleep": {"graph": {"sleep_share": 0.3}, "radio": {"arq": "selective_repeat"}},
    "asynchronous sleep": {
        "graph": {"sleep_share": 0.3},
        "aggregation": {"staleness_rounds": 2},
        "radio": {"arq": "selective_repeat"},
    },
    "asynchronous one way": {"graph": {"fanout": 2}, "aggregation": {"staleness_rounds": 3}},
}
"""Every fourth plan has one of these graphs, in turn."""
KINDS = ("kill", "pause", "slow", "mute", "partition", "corrupt")
# Devices of `local` have no neighbours to lose, and each stage of `fedavg_ft` is a run of its own.
NAMES = (*(name for name in methods.METHODS if name not in ("local", "fedavg_ft")), *ROBUST_RULES)
"""Every other plan has one of these, in turn."""
VICTIMS = ("", "coordinator", "everything")
PROGRAM = f"import atexit\ntry:\n    {HEARSAY}\nfinally:\n    atexit._run_exitfuncs()"
"""`hearsay` that cleans up at its end, as in a Python of its own."""


@dataclass(frozen=True)
class OneHostPlan:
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
        if seed % 8 == 5:
            method = list(SERVERS)[seed // 8 % len(SERVERS)]
        name = NAMES[seed // 2 % len(NAMES)] if seed % 2 == 0 else ""
        plan = cls("gossip" if name else method, devices, faults, victim, round_, name)
        return replace(plan, faults=list(plan._survivable_faults()))

    @property
    def num_servers(self):
        if self.name not in methods.METHODS:
            return int(self.method in SERVERS)
        named = methods.METHODS[self.name]
        has_server = named.defining.get("aggregation.kind") == "server"
        return named.tunable.get("aggregation.clusters", 1) if has_server else 0

    def _survivable_faults(self):
        """Yield the faults, except that a server dies only where a new checkpoint is certain.

        Without one since its last start, a run fails by design. Other kills hit the last client instead.
        """
        may_die = not self.victim
        for fault in self.faults:
            if fault["kind"] != "kill" or min(fault["devices"]) >= self.num_servers:
                yield fault
            elif may_die:
                may_die = False
                yield fault | {"round": max(fault["round"], 2 * CHECKPOINT_ROUNDS)}
            else:
                yield fault | {"devices": [self.devices - 1]}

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
        runtime = {"liveness_wall_s": 2, "checkpoint_every": CHECKPOINT_ROUNDS}
        table = {"runtime": runtime, "log": {"roll_bytes": 100_000}, "fault": self.faults}
        chosen = (METHODS | CHANGING | SERVERS)[self.method]
        method = {section: dict(settings) for section, settings in chosen.items()}
        method.setdefault("radio", {}).update(tx_power_dbm=0, grid="continuous")
        text = re.sub(r"\[radio\]\n[^[]*", "", SMALL)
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

    def __str__(self):
        faults = ", ".join(fault["kind"] for fault in self.faults)
        killed = f"SIGKILL of {self.victim} in round {self.round}" if self.victim else "not interrupted"
        return f"{self.name or self.method}, {self.devices} devices; {faults}; {killed}"

    def carry_out(self, commands, folder):
        """Run the plan in an empty folder; return what went wrong, or an empty text."""
        out, temporary, file = folder / "run", folder / "tmp", folder / "plan.toml"
        file.write_text(self.experiment())
        temporary.mkdir()
        with ExitStack() as stack:

            def begin(*arguments):
                with patch.dict(os.environ, TMPDIR=str(temporary), XDG_STATE_HOME=str(folder)):
                    process = commands.start(*arguments, "--no-figure", program=PROGRAM)
                stack.callback(end_session, process)
                return process

            process = first = begin("run", file, "--out", out)
            try:
                if self.victim:
                    wait_until(lambda: _has_reached(out, self.round), process, HANG_WALL_S)
                if self.victim and process.poll() is None:
                    if self.victim == "coordinator":
                        process.kill()
                        process.wait()  # its devices still hold stderr
                    else:
                        end_session(process)
                        wait_until(lambda: not session(process))
                    process = begin("resume", out)
                _, stderr = process.communicate(timeout=HANG_WALL_S)
                wait_until(lambda: not session(process) and not session(first))  # all end by themselves
            except subprocess.TimeoutExpired, pytest.fail.Exception:
                (folder / "stacks.txt").write_text(stacks())
                return "hangs"
        if process.returncode:
            return f"exit code {process.returncode}: {stderr.strip().splitlines()[-1:]}"
        left = {*temporary.iterdir(), *out.rglob(".*"), *folder.glob("hearsay/*")}
        left -= {*temporary.glob("torchinductor_*")}  # a cache that torch keeps for all processes of a user
        return audit(out) or (f"left behind: {left}" if left else "")


def _has_reached(out, round_):
    return any(event["round"] >= round_ for event in events(out, "report"))
