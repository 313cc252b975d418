"""Outcomes of sites that depend on real TCP or a real interpreter; tests/simulation has the others."""

import subprocess
import sys

import pytest

from protocol.errors import EXIT_ALONE
from tests.support.fleet import Fleet
from tests.support.peers import Peers
from tests.support.runs import RUN_WALL_S, SMALL, events

pytestmark = [pytest.mark.processes, pytest.mark.long]
WAITS = "has lost all neighbours"


def test_a_site_waits_for_its_uplink_and_catches_up(commands, tmp_path):
    with Fleet.open(commands, tmp_path, [{}] * 2, has_relay=False) as fleet:
        (fleet.coordinator.folder / "experiment.toml").write_text(SMALL)
        usual = ("devices=2", "rounds=60", "radio.kind=ideal", "graph.kind=complete")
        options = [
            f"--set={one}" for one in (*usual, "runtime.checkpoint_every=2", "runtime.liveness_wall_s=2")
        ]
        fleet.invite(*options)
        fleet.coordinator.start("run", "experiment.toml", "--out", "run", "--no-figure", *options)
        for device in range(2):
            fleet.join(device)
        fleet.run_until_all_exchange()
        site = fleet.sites[1]
        site.machine.set_connected(False)
        fleet.run_until(lambda: WAITS in site.output() and events(fleet.coordinator.folder / "run", "died"))
        site.machine.set_connected(True)
        fleet.run_until_all_exchange()
        fleet.release()
        for member in (*fleet.sites, fleet.coordinator):
            member.finish()
        assert "exchanges with its neighbours again" in site.output()


SCRIPT = """\
import torch, hearsay
with hearsay.join(torch.nn.Linear(4, 1), None, "invitation", folder="model") as peer:
    while peer.round < 5 + 15 * peer.device:
        peer.step()
(unclosed := open("after.txt", "w")).write("saved")
"""


def test_a_script_that_outlasts_its_neighbours_runs_to_its_end_and_exits_with_4(commands, tmp_path):
    with Peers.on_loopback(commands, tmp_path, 2) as peers:
        (peers.coordinator.folder / "experiment.toml").write_text(
            'devices = 2\ngraph.kind = "complete"\ntraining.loop = "script"\n'
        )
        peers.invite()
        peers.release()
        peers.run_script(0, SCRIPT)
        folder = peers.sites[1].folder
        # A forked command skips the shutdown of Python, which sets the exit code.
        longer = subprocess.run([sys.executable, "-c", SCRIPT], cwd=folder, timeout=RUN_WALL_S, check=False)
        assert (longer.returncode, (folder / "after.txt").read_text()) == (EXIT_ALONE, "saved")
        peers.sites[0].finish()
