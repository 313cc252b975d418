"""Exit code 0 at a site means that it stored its model, and still exchanged near the end."""

import json
import signal
import subprocess
import sys

import pytest

from protocol.errors import EXIT_ALONE, EXIT_BAD_INPUT
from tests.support.fleet import Fleet
from tests.support.peers import Peers
from tests.support.runs import RUN_WALL_S, SMALL, events, wait_until

pytestmark = [pytest.mark.processes, pytest.mark.long]
WAITS, RETRIES = "has lost all neighbours", "keeps trying to store its model"


def start(fleet, *settings):
    (fleet.coordinator.folder / "experiment.toml").write_text(SMALL)
    usual = (f"devices={len(fleet.sites)}", "rounds=60", "radio.kind=ideal")
    if "aggregation.kind=server" not in settings:
        usual += ("graph.kind=complete",)
    options = [f"--set={one}" for one in (*usual, "runtime.checkpoint_every=2", *settings)]
    fleet.invite(*options)
    if not isinstance(fleet, Peers):
        fleet.coordinator.start("run", "experiment.toml", "--out", "run", "--no-figure", *options)
    for device in range(len(fleet.sites)):
        fleet.join(device)
    fleet.run_until_all_exchange()
    return fleet.sites


def wait_for_line(site, line):
    wait_until(lambda: line in site.output(), site.process)


@pytest.mark.parametrize(
    ("num_sites", "setting"),
    [(2, "aggregation.kind=gossip"), (3, "aggregation.kind=tree"), (3, "aggregation.kind=server")],
)
def test_a_site_waits_for_its_uplink_and_catches_up(commands, tmp_path, num_sites, setting):
    with Fleet.open(commands, tmp_path, [{}] * num_sites, has_relay=False) as fleet:
        *_, site = start(fleet, setting, "runtime.liveness_wall_s=2")
        site.machine.set_connected(False)
        fleet.run_until(lambda: WAITS in site.output() and events(fleet.coordinator.folder / "run", "died"))
        site.machine.set_connected(True)
        fleet.run_until_all_exchange()
        fleet.release()
        for member in (*fleet.sites, fleet.coordinator):
            member.finish()
        assert "exchanges with its neighbours again" in site.output()


def test_a_site_ends_alone_without_a_timeout_in_each_round(commands, tmp_path):
    with Fleet.open(commands, tmp_path, [{}] * 3, has_relay=False) as fleet:
        *others, site = start(fleet, "runtime.liveness_wall_s=2", "runtime.outage_wall_s=0")
        site.machine.set_connected(False)
        fleet.release()
        assert site.process.wait(RUN_WALL_S) == EXIT_ALONE
        assert sum(report["stages_wall_s"]["wait"] >= 2 for report in site.reports()[-20:]) < 10
        assert (site.folder / "model/device-2.safetensors").is_file()
        for other in others:
            other.finish()


def test_a_waiting_site_serves_a_restarted_neighbour_and_obeys_ctrl_c(commands, tmp_path):
    with Peers.on_loopback(commands, tmp_path, 2) as peers:
        site, other = start(peers)
        other.kill()
        peers.run_until(lambda: WAITS in site.output())
        peers.join(1)
        peers.run_until_all_exchange()
        other.kill()
        peers.release()
        wait_until(lambda: site.output().count(WAITS) == 2, site.process)
        site.process.send_signal(signal.SIGINT)
        assert site.process.wait(RUN_WALL_S) == 130
        assert (site.folder / "model/device-0.safetensors").is_file()


def test_restarts_after_ending_alone_join_the_run_or_stop(commands, tmp_path):
    with Peers.on_loopback(commands, tmp_path, 2) as peers:
        site, other = start(peers, "runtime.outage_wall_s=0")
        other.kill()
        peers.release()
        assert site.process.wait(RUN_WALL_S) == EXIT_ALONE
        for one in (site, other):
            one.start("join", "invitation", "--folder", "model", "--wait-wall-s", 0)
            assert one.process.wait(RUN_WALL_S) == EXIT_BAD_INPUT
            assert "no run is left to join" in one.output()
        (blocked := site.folder / "model/device-0.safetensors").unlink()
        blocked.mkdir()
        for device in range(2):
            peers.join(device)
        other.finish()
        wait_for_line(site, RETRIES)
        blocked.rmdir()
        site.finish()
        assert blocked.is_file()
        peers.join(0)
        site.finish()
        assert "is finished" in site.output()
    merged = commands.run("report", site.folder / "model", other.folder / "model", "--out", tmp_path / "run")
    assert merged.returncode == 0, merged.stderr


def test_the_coordinator_names_a_site_without_a_model_and_resumes_for_it(commands, tmp_path):
    with Fleet.open(commands, tmp_path, [{}] * 2, has_relay=False) as fleet:
        coordinator, (other, site) = fleet.coordinator, start(fleet, "runtime.site_files=local")

        def is_named():
            summary = json.loads((coordinator.folder / "run/summary.json").read_text())
            return any("device 1 could not store its model" in line for line in summary["warnings"])

        names = ("device-1.safetensors", "checkpoints/device-1-60.safetensors")
        for name in names:
            (site.folder / "model" / name).mkdir()
        fleet.release()
        coordinator.finish()
        other.finish()
        assert is_named()
        wait_for_line(site, RETRIES)
        site.process.terminate()
        assert site.process.wait(RUN_WALL_S) == 1
        for name in names:
            (site.folder / "model" / name).rmdir()
        coordinator.start("resume", "run", "--no-figure")
        for device in range(2):
            fleet.join(device)
        for member in (coordinator, other, site):
            member.finish()
        assert events(coordinator.folder / "run", "resumed")[0]["round"] > 0
        assert (site.folder / "model" / names[0]).is_file()
        assert not is_named()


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
