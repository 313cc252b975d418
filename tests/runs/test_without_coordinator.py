"""Sites that run an experiment by themselves, as real processes."""

import shutil

import pandas
import pytest
import torch
from safetensors.torch import load_file

from protocol.errors import EXIT_ALONE
from tests.support.peers import Peers
from tests.support.runs import RUN_WALL_S, wait_until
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
        wait_until(lambda: "waits for a connection to devices 0, 1" in sites[2].output(), sites[2].process)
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
        peers.invite(*settings(*chosen))
        for device, site in enumerate(peers.sites):
            shutil.copy(file.with_name(f"site-{device}.csv"), site.folder)
            peers.join(device)
        for site in peers.sites:
            site.finish()
        # Unlike sites, a local run would scale by exact statistics.
        schema = f"data.schema_from={peers.sites[0].folder / 'model/data.json'}"
        run = hearsay(file, *chosen, schema, options=("--no-invitations", "--no-figure"))
        ended = run.finish()
        assert ended[0] == 0, ended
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
