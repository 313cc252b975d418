"""One fault of each kind in tests/simulation/test_unattended.py, with real processes and real TCP."""

import shutil

import pytest

from protocol.errors import EXIT_CANNOT_JOIN
from protocol.host.storage.run_files import checkpoint_file, find_checkpoints
from tests.support.fleet import Fleet
from tests.support.peers import PORT, Peers
from tests.support.runs import RUN_WALL_S, SMALL, events, wait_until
from tests.support.sites import EXPERIMENT, write_table
from tests.support.tunnel import BAD_GATEWAY

pytestmark = [pytest.mark.processes, pytest.mark.long]
OPTIONS = [f"--set={one}" for one in ("devices=2", "rounds=60", "radio.kind=ideal", "graph.kind=complete")]
NAMED = "carries small messages but no large ones"
PROXY = f"""\
import socket
with socket.create_server(("", {PORT})) as server, server.accept()[0] as connection:
    connection.recv(100)
    connection.sendall({BAD_GATEWAY!r})
"""


def test_a_wrong_mtu_a_mistyped_label_and_a_copy(commands, tmp_path):
    with Fleet.open(commands, tmp_path, [{}] * 3, has_relay=False) as fleet:
        coordinator, site, copy = fleet.coordinator, fleet.sites[1], fleet.sites.pop()
        (coordinator.folder / "experiment.toml").write_text(EXPERIMENT + "runtime.join_wall_s = 600")
        for device, one in enumerate(fleet.sites):
            write_table(one.folder / f"site-{device}.csv", 50, device)
        fleet.invite(*OPTIONS)
        coordinator.start("run", "experiment.toml", "--set=data.label=corp", *OPTIONS)
        site.machine.drop_large_packets()
        fleet.join(1)
        wait_until(lambda: f"device 1 {NAMED}" in coordinator.output())
        assert NAMED in site.output()
        site.kill()
        site.machine.pass_large_packets()
        fleet.join(1)
        assert site.process.wait(RUN_WALL_S) == EXIT_CANNOT_JOIN
        assert "corp" in site.output()
        coordinator.kill()

        coordinator.start("run", "experiment.toml", "--out", "run", "--no-figure", *OPTIONS)
        for device in range(2):
            fleet.join(device)
        fleet.run_until_all_exchange()
        shutil.copy(site.folder / "invitation", copy.folder)
        write_table(copy.folder / "site-1.csv", 40, 7)
        copy.start("join", "invitation", "--folder", "model")
        assert copy.process.wait(RUN_WALL_S) == EXIT_CANNOT_JOIN
        fleet.release()
        for member in (*fleet.sites, coordinator):
            member.finish()
        assert events(coordinator.folder / "run", "died") == []


def test_a_foreign_answer_a_damaged_checkpoint_and_a_wrong_mtu_between_sites(commands, tmp_path):
    with Peers.open(commands, tmp_path, [{}] * 2, has_relay=False) as peers:
        first, second = peers.sites
        (peers.coordinator.folder / "experiment.toml").write_text(SMALL)
        peers.invite(*OPTIONS, "--set=runtime.checkpoint_every=1", behind_nat=[1])
        first.start_python(PROXY)
        peers.join(1)
        first.finish()
        peers.join(0)
        peers.run_until_all_exchange()

        second.kill()
        folder = second.folder / "model"
        checkpoint_file(folder, 1, find_checkpoints(folder)[1][-1]).write_bytes(b"")
        peers.join(1)
        peers.run_until_all_exchange()
        assert "the checkpoint is damaged" in second.output()

        for site in peers.sites:
            site.machine.drop_large_packets()
        peers.run_until(lambda: NAMED in first.output() + second.output())
