"""Plans for sites without a coordinator: each dies and returns in turn, or the network fails."""

import subprocess
from dataclasses import dataclass

import numpy as np
import pytest

from tests.support.cli import invoke
from tests.support.fleet import ROUNDS_IN_STEP
from tests.support.peers import Peers
from tests.support.sites import write_table
from tests.support.stacks import stacks
from tests.tools.chaos import fleets
from tests.tools.chaos.fleets import LIVENESS_WALL_S, METHODS, RECOVERY_WALL_S, FleetPlan


def all_are_killed(fleet, _device, _wall_s):
    for site in fleet.sites:
        site.kill()
    for device in range(len(fleet.sites)):
        fleet.join(device)


@dataclass(frozen=True)
class PeerPlan(FleetPlan):
    """What happens to one fleet that has no coordinator."""

    @classmethod
    def draw(cls, number):
        rng = np.random.default_rng([number, 1])
        is_in_turn = number % 3 == 0
        devices = 8 if is_in_turn else int(rng.integers(3, 6))
        has_nat = rng.permutation(devices) < rng.integers(devices + 1)
        late = int(rng.integers(devices)) if not is_in_turn and rng.random() < 0.5 else None
        deaths = [fleets.site_is_killed, fleets.site_reboots]

        def event(kinds, device):
            return rng.choice(kinds), int(device), round(float(rng.uniform(0, 3 * LIVENESS_WALL_S)), 1)

        if is_in_turn:
            bursts = [[event(deaths, device)] for device in range(devices)]
        else:
            kinds = [*deaths, *deaths, fleets.site_is_cut_off, fleets.relay_is_killed, fleets.relay_reboots]
            bursts = [[(fleets.joins_late, late, 0)]] * (late is not None)
            for _ in range(2):
                bursts.append(
                    [event(kinds, device) for device in rng.permutation(devices)[: rng.integers(1, 3)]]
                )
            if has_nat.any():  # a site that others dial must keep its address
                bursts.append([(fleets.site_moves, int(has_nat.argmax()), 0)])
            if rng.random() < 0.5:
                bursts.append([(all_are_killed, 0, 0)])
        return cls(list(METHODS)[number % len(METHODS)], has_nat.tolist(), True, "local", late, bursts)

    def __str__(self):
        return f"no coordinator, {super().__str__()}"

    def carry_out(self, commands, folder):
        """Run the plan in an empty folder; return what went wrong, or an empty text."""
        links = [{"has_nat": has_nat} for has_nat in self.has_nat]
        with Peers.open(commands, folder, links, has_relay=True) as peers:
            (peers.coordinator.folder / "experiment.toml").write_text(self.experiment())
            write_table(peers.coordinator.folder / "site-0.csv", 60, 0)
            for device, site in enumerate(peers.sites):
                write_table(site.folder / f"site-{device}.csv", 60, device)
            stage = "at the start"
            try:
                peers.invite(behind_nat=np.flatnonzero(self.has_nat))
                for device in set(range(len(links))) - {self.late}:
                    peers.join(device)
                peers.run_until_all_exchange(RECOVERY_WALL_S)
                for number, burst in enumerate(self.bursts, start=1):
                    stage = f"after burst {number}"
                    for event, device, wall_s in burst:
                        event(peers, device, wall_s)
                    peers.run_until_all_exchange(RECOVERY_WALL_S)
                stage = "at the end"
                peers.release()
                for site in peers.sites:
                    site.finish(RECOVERY_WALL_S)
            except subprocess.TimeoutExpired, pytest.fail.Exception:
                (folder / "stacks.txt").write_text(stacks())
                return f"hangs {stage}; sites without frames: {peers.cut_off(0)}"
            return next(self._losses(peers), "")

    def _losses(self, fleet):
        if cut_off := fleet.cut_off(self.rounds - ROUNDS_IN_STEP):
            yield f"sites {cut_off} lack frames of the last rounds"
        folders = [site.folder / "model" for site in fleet.sites]
        for device, folder in enumerate(folders):
            if not (folder / f"device-{device}.safetensors").is_file():
                yield f"no model at site {device}"
        merged = invoke("report", *folders, "--out", fleet.coordinator.folder / "run")
        if merged.exit_code:
            yield f"report: {merged.stderr.strip()}"
