"""Sites that run an experiment by themselves, as real processes."""

import shutil

import pandas
import pytest
import torch
from safetensors.torch import load_file

from protocol.errors import EXIT_ALONE
from tests.support.peers import Peers
from tests.support.runs import RUN_WALL_S, SMALL, wait_until
from tests.support.sites import EXPERIMENT, SIZES, write_sites, write_table

pytestmark = [pytest.mark.processes, pytest.mark.long]


def model_of(peers, device):
    return load_file(peers.sites[device].folder / f"model/device-{device}.safetensors")


def finish(peers):
    peers.release()
    for site in peers.living().values():
        site.finish()


def settings(*overrides):
    return [f"--set={one}" for one in overrides]


def test_eight_devices_survive_the_death_and_return_of_each_in_turn(commands, tmp_path):
    with Peers.on_loopback(commands, tmp_path, 8) as peers:
        (peers.coordinator.folder / "experiment.toml").write_text(SMALL)
        learning = (
            "data.num_samples=1600",
            "training.local_steps=4",
            "aggregation.correction=exact_diffusion",
        )
        peers.invite(*settings("devices=8", "rounds=200", "graph.kind=ring", "radio.kind=ideal", *learning))
        for device in (5, 2, 7, 0, 3, 6, 1, 4):
            peers.join(device)
        peers.run_until_all_exchange()
        for device in range(8):
            peers.kill_and_restart(device)
            peers.run_until_all_exchange()
        finish(peers)
        for device, site in enumerate(peers.sites):
            last = site.reports()[-1]
            assert (last["round"], peers.cut_off(197)) == (199, [])
            assert last["metrics"]["accuracy"] > 0.55
            assert "unknown key" not in site.output()
            neighbours = {(device - 1) % 8, (device + 1) % 8}
            assert {one["device"] for one in peers.logged(device, "device_died")} == neighbours
            returned = peers.logged(device, "device_returned")
            assert {
                one["neighbour"]["device"] for one in returned if one["neighbour"]["incarnation"]
            } == neighbours
        epochs = {peers.logged(device, "reset_corrections")[-1]["correction_epoch"] for device in range(8)}
        assert len(epochs) == 1
        assert epochs.pop() >= 16
        vectors = torch.stack(
            [torch.cat([one.flatten() for one in model_of(peers, device).values()]) for device in range(8)]
        )
        assert (vectors - vectors.mean(0)).norm(dim=1).max() < 0.1 * vectors.mean(0).norm()


def test_sites_behind_nat_learn_their_tables_through_a_relay_until_one_is_revoked(commands, tmp_path):
    links = [{}, {"has_nat": True}, {"has_nat": True}]
    with Peers.open(commands, tmp_path, links, has_relay=True) as peers:
        inviter, sites = peers.coordinator, peers.sites
        (inviter.folder / "experiment.toml").write_text(EXPERIMENT)
        write_table(inviter.folder / "site-0.csv", 40, seed=9)  # a sample
        for device, site in enumerate(sites):
            write_table(site.folder / f"site-{device}.csv", SIZES[device], device, 2 if device == 2 else 3)
        chosen = ("rounds=60", "graph.kind=complete", "radio.kind=ideal", "training.evaluate_every=1")
        peers.invite(*settings(*chosen, "runtime.outage_wall_s=1"), behind_nat=(1, 2))
        (sites[2].folder / "output.txt").touch()
        peers.join(2)
        wait_until(lambda: "waits for a connection to devices 0 and 1" in sites[2].output(), sites[2].process)
        peers.join(1)
        peers.join(0)
        peers.run_until_all_exchange()
        assert [peers.logged(device, "routes")[0]["routes"] for device in (0, 1)] == [
            {"1": "reversed", "2": "reversed"},
            {"0": "direct", "2": "relayed"},
        ]
        peers.kill_and_restart(1)
        peers.run_until_all_exchange()
        peers.revoke(0)
        peers.run_until(
            lambda: (
                all(site.reports()[-1]["links"]["0"]["missing"] == "dead" for site in sites[1:])
                and all(link["missing"] == "dead" for link in sites[0].reports()[-1]["links"].values())
            )
        )
        peers.release()
        assert [site.process.wait(RUN_WALL_S) for site in sites] == [EXIT_ALONE, 0, 0]
        assert not sites[2].reports()[-1]["links"]["1"]["missing"]
    crops = write_table(tmp_path / "test.csv", 60, seed=5)
    result = commands.run(
        "predict", sites[2].folder / "model", tmp_path / "test.csv", "--out", tmp_path / "out.csv"
    )
    assert result.returncode == 0, result.stderr
    predicted = pandas.read_csv(tmp_path / "out.csv").iloc[:, 0]
    assert (predicted == crops).mean() > 0.9  # with the class that this site lacks


def test_the_result_has_the_bits_of_a_run_with_a_coordinator(commands, hearsay, tmp_path):
    chosen = ("aggregation.kind=tree", "aggregation.epoch_rounds=100")
    with Peers.on_loopback(commands, tmp_path, 3) as peers:
        file = write_sites(peers.coordinator.folder).rename(peers.coordinator.folder / "experiment.toml")
        peers.release()
        run = hearsay(file, *chosen, options=("--no-invitations", "--no-figure"))
        peers.invite(*settings(*chosen))
        for device, site in enumerate(peers.sites):
            shutil.copy(file.with_name(f"site-{device}.csv"), site.folder)
            peers.join(device)
        for site in peers.sites:
            site.finish()
        assert run.finish()[0] == 0
        for device in range(3):
            expected = load_file(run.out / f"device-{device}.safetensors")
            torch.testing.assert_close(model_of(peers, device), expected, rtol=0, atol=0)
        peers.join(0)
        peers.sites[0].finish()
        assert "is finished" in peers.sites[0].output()


SCRIPT = """\
import pathlib, torch, hearsay
torch.seed()
model = torch.nn.Linear(4, 1)
optimiser = torch.optim.Adam(model.parameters(), lr=0.05)
with hearsay.join(model, optimiser, "invitation", folder="model") as peer:
    torch.save((peer.round, model.weight), f"first-{len(list(pathlib.Path().glob('first-*')))}.pt")
    while peer.round < 150 + 5 * peer.device:
        x = torch.randn(16, 4) * (torch.arange(4) % 3 == peer.device)  # the other weights need the others
        optimiser.zero_grad()
        (loss := (model(x) - x.sum(1, keepdim=True)).square().mean()).backward()
        optimiser.step()
        peer.step(loss)
"""


def test_scripts_agree_on_an_unseeded_model_and_the_first_one_returns(commands, tmp_path):
    with Peers.on_loopback(commands, tmp_path, 3) as peers:
        (peers.coordinator.folder / "experiment.toml").write_text(
            'devices = 3\ngraph.kind = "complete"\ntraining = {loop = "script", local_steps = 2}\n'
        )
        peers.invite()
        for device in (2, 1, 0):
            peers.run_script(device, SCRIPT)
        peers.run_until_all_exchange()
        peers.sites[0].kill()
        peers.run_script(0, SCRIPT)
        peers.run_until_all_exchange()
        finish(peers)
        firsts = [torch.load(site.folder / "first-0.pt") for site in peers.sites]
        assert all(round_ == 0 and torch.equal(weight, firsts[0][1]) for round_, weight in firsts)
        assert torch.load(peers.sites[0].folder / "first-1.pt")[0] > 0
        for device in range(3):
            torch.testing.assert_close(model_of(peers, device)["weight"], torch.ones(1, 4), rtol=0, atol=0.1)


POLICY = """\
import hearsay


def by_samples(state):
    is_weakest = state.snr_db == state.snr_db.min()
    return hearsay.Decision(sends=~is_weakest | (state.round % 2 == 0), bits=1 + state.num_samples.max() % 32)
"""


def test_sites_agree_on_the_decisions_of_a_policy(commands, tmp_path):
    with Peers.on_loopback(commands, tmp_path, 3) as peers:
        (peers.coordinator.folder / "experiment.toml").write_text(SMALL)
        for one in (peers.coordinator, *peers.sites):
            (one.folder / "mine.py").write_text(POLICY)
        peers.invite(
            *settings("devices=3", "rounds=6", "data.partition=quantity", "policy.kind=mine:by_samples")
        )
        for device in range(3):
            peers.join(device)
        finish(peers)
        by_round = list(zip(*(site.reports() for site in peers.sites), strict=True))
        assert len(by_round) == 6
        assert not any(link["missing"] for one in by_round for r in one for link in r["links"].values())
        assert all(len({round(report["cost"]["air_s"], 9) for report in one}) == 1 for one in by_round)
        assert len({report["choice"][4] for report in by_round[0]}) == 1
        assert not all(report["choice"][1] for report in by_round[1])


def test_a_site_says_where_it_stops_and_where_it_continues(commands, tmp_path):
    with Peers.on_loopback(commands, tmp_path, 2) as peers:
        (peers.coordinator.folder / "experiment.toml").write_text(SMALL)
        peers.invite(*settings("devices=2", "rounds=60", "graph.kind=complete", "radio.kind=ideal"))
        for device in range(2):
            peers.join(device)
        peers.run_until_all_exchange()
        steady, site = peers.sites
        site.process.terminate()
        assert site.process.wait(RUN_WALL_S) == 143
        before = len(site.reports())
        assert f"device 1 ends after round {before}/60: terminated" in site.output()
        peers.join(1)
        peers.run_until_all_exchange()
        finish(peers)
        assert f"device 1 continues after round {site.reports()[before]['round']}/60" in site.output()
        assert "after round" not in steady.output()
