"""Plans for invited sites on a network with NAT: late joins, new addresses, outages and deaths of any member.

Events come alone or in pairs. After them, all living sites have to exchange again before the plan goes on.
"""

import json
import subprocess
from dataclasses import dataclass

import numpy as np
import pytest
import tomli_w

from tests.support.fleet import ROUNDS_IN_STEP, Fleet
from tests.support.runs import events
from tests.support.sites import write_table
from tests.support.stacks import stacks

LIVENESS_WALL_S = 4
RECOVERY_WALL_S = 90
ROUNDS_PER_BURST = 45
"""More than `Fleet` allows within the time for a recovery."""
METHODS = {
    "gossip": {},
    "two bits": {"method": "two_bits"},
    "asynchronous": {"aggregation": {"staleness_rounds": 2}, "runtime": {"clock": "virtual"}},
    "streams": {"model": {"kind": "mlp", "hidden": [2048]}},
    "tree": {"aggregation": {"kind": "tree", "epoch_rounds": 5}, "runtime": {"clock": "virtual"}},
    "ring": {"graph": {"kind": "ring"}},
    "exact diffusion": {"method": "exact_diffusion"},
}
"""Plans have these in turn."""


def joins_late(fleet, device, _wall_s):
    fleet.join(device)


def site_moves(fleet, device, _wall_s):
    fleet.sites[device].machine.change_address()


def site_is_cut_off(fleet, device, wall_s):
    fleet.sites[device].machine.set_connected(False)
    fleet.run_for(wall_s)
    fleet.sites[device].machine.set_connected(True)


def site_is_killed(fleet, device, wall_s):
    fleet.sites[device].kill()
    fleet.run_for(wall_s)
    fleet.join(device)


def site_reboots(fleet, device, wall_s):
    _reboot(fleet, fleet.sites[device], wall_s)
    fleet.join(device)


def relay_is_killed(fleet, _device, wall_s):
    fleet.relay.kill()
    fleet.run_for(wall_s)
    fleet.start_relay()


def relay_reboots(fleet, _device, wall_s):
    _reboot(fleet, fleet.relay, wall_s)
    fleet.start_relay()


def coordinator_is_killed(fleet, _device, wall_s):
    fleet.coordinator.kill()
    fleet.run_for(wall_s)
    _resume(fleet)


def coordinator_reboots(fleet, _device, wall_s):
    _reboot(fleet, fleet.coordinator, wall_s)
    _resume(fleet)


def coordinator_stays_off(fleet, _device, _wall_s):
    fleet.coordinator.switch_off()


def _reboot(fleet, member, wall_s):
    member.switch_off()
    fleet.run_for(wall_s)
    member.switch_on()


def _resume(fleet):
    fleet.coordinator.start("resume", "run", "--no-figure")


@dataclass(frozen=True)
class FleetPlan:
    """What happens to one fleet."""

    method: str
    has_nat: list[bool]
    """For each site."""
    has_relay: bool
    """Whether the relay is separate, or in the coordinator."""
    site_files: str
    late: int | None
    bursts: list[list[tuple]]
    """Events without a recovery between them: their function, a device, and how long they last [s]."""

    @classmethod
    def draw(cls, number):
        rng = np.random.default_rng(number)
        devices, has_relay = int(rng.integers(3, 6)), bool(rng.random() < 0.7)
        has_nat = rng.permutation(devices) < rng.integers(2, devices + 1)  # so some link is relayed
        late = int(rng.integers(devices)) if rng.random() < 0.5 else None
        always = [site_moves, site_moves, site_is_cut_off] + has_relay * [relay_is_killed, relay_reboots]
        with_coordinator = [site_is_killed, site_reboots, coordinator_is_killed, coordinator_reboots]

        def burst(kinds, absent=None):
            present = [device for device in range(devices) if device != absent]
            return [
                (kind, int(rng.choice(present)), round(float(rng.uniform(0, 3 * LIVENESS_WALL_S)), 1))
                for kind in rng.choice(kinds, rng.integers(1, 3))
            ]

        bursts = [burst(always + with_coordinator, late)]
        if late is not None:
            bursts.append([(joins_late, late, 0), *burst(always, late)[1:]])
        if has_relay and rng.random() < 0.5:
            bursts.append([(coordinator_stays_off, 0, 0), *burst(always)])
        elif late is None:
            bursts.append(burst(always + with_coordinator))
        method, site_files = list(METHODS)[number % len(METHODS)], str(rng.choice(["local", "coordinator"]))
        return cls(method, has_nat.tolist(), has_relay, site_files, late, bursts)

    def __str__(self):
        def describe(kind, device, wall_s):
            return f"{kind.__name__.replace('site', f'site {device}').replace('_', ' ')} {wall_s} s"

        sites = " ".join("nat" if has_nat else "open" for has_nat in self.has_nat)
        bursts = "; ".join(" + ".join(describe(*event) for event in burst) for burst in self.bursts)
        return f"{self.method}, sites {sites}, {self.site_files} files; {bursts}"

    @property
    def rounds(self):
        return ROUNDS_PER_BURST * len(self.bursts) + 30

    def experiment(self):
        """Return the experiment as TOML."""
        method, devices = METHODS[self.method], len(self.has_nat)
        runtime = {
            "clock": "wall",
            "liveness_wall_s": LIVENESS_WALL_S,
            "checkpoint_every": 10,
            "site_files": self.site_files,
            "start_devices": 0 if self.late is None else devices - 1,
        }
        table = {
            "devices": devices,
            "rounds": self.rounds,
            "data": {"kind": "table", "file": "site-{device}.csv", "label": "crop"},
            "model": {"kind": "mlp", "hidden": [16]},
            "training": {"local_steps": 1},
            "graph": {"kind": "complete"},
            "radio": {"kind": "ideal"},
            "resources": {"gpus": "none"},
        }
        return tomli_w.dumps(table | method | {"runtime": runtime | method.get("runtime", {})})

    def carry_out(self, commands, folder):
        """Run the plan in an empty folder; return what went wrong, or an empty text."""
        links = [{"has_nat": has_nat} for has_nat in self.has_nat]
        with Fleet.open(commands, folder, links, has_relay=self.has_relay) as fleet:
            (fleet.coordinator.folder / "experiment.toml").write_text(self.experiment())
            for device, site in enumerate(fleet.sites):
                write_table(site.folder / f"site-{device}.csv", 60, device)
            stage = "at the start"
            try:
                fleet.invite()
                fleet.coordinator.start("run", "experiment.toml", "--out", "run", "--no-figure")
                for device in set(range(len(links))) - {self.late}:
                    fleet.join(device)
                fleet.run_until_all_exchange(RECOVERY_WALL_S)
                for number, burst in enumerate(self.bursts, start=1):
                    stage = f"after burst {number}"
                    for event, device, wall_s in burst:
                        event(fleet, device, wall_s)
                    fleet.run_until_all_exchange(RECOVERY_WALL_S)
                stage = "at the end"
                self._finish(fleet)
            except subprocess.TimeoutExpired, pytest.fail.Exception:
                (folder / "stacks.txt").write_text(stacks())
                return f"hangs {stage}; sites without frames: {fleet.cut_off(0)}"
            return next(self._losses(fleet), "")

    def _finish(self, fleet):
        fleet.release()
        if not fleet.coordinator.process and self.site_files == "coordinator":  # sites wait to upload
            fleet.coordinator.switch_on()
            _resume(fleet)
        for member in (*fleet.sites, fleet.coordinator):
            if member.process:
                member.finish(RECOVERY_WALL_S)

    def _losses(self, fleet):
        """Yield what is wrong with a fleet whose members have all ended with exit code 0."""
        if cut_off := fleet.cut_off(self.rounds - ROUNDS_IN_STEP):
            yield f"sites {cut_off} lack frames of the last rounds"
        for device, site in enumerate(fleet.sites):
            if not (site.folder / f"model/device-{device}.safetensors").is_file():
                yield f"no model at site {device}"
        if not fleet.coordinator.process:
            return
        out = fleet.coordinator.folder / "run"
        summary = json.loads((out / "summary.json").read_text())
        if not summary["valid"] or summary["devices_lost"] or summary["devices_absent"]:
            yield f"summary: {summary['invalid_reason'] or 'devices are lost or absent'}"
        logged = [(report["device"], report["round"]) for report in events(out, "report")]
        if len(set(logged)) < len(logged):
            yield "rounds count twice"
        deaths = (site_is_killed, site_reboots)
        dead = {device for burst in self.bursts for event, device, _ in burst if event in deaths}
        for device, site in enumerate(fleet.sites):
            reports = site.reports()[-ROUNDS_IN_STEP:] if device in dead else site.reports()
            if missing := [one["round"] for one in reports if (device, one["round"]) not in logged]:
                yield f"the log lacks rounds {missing} of site {device}"
            if self.site_files == "coordinator" and not (out / f"device-{device}.safetensors").is_file():
                yield f"no parameters of {device}"
