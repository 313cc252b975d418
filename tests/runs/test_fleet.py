"""Four sites with label-skewed tables, behind NAT and with faults."""

import json

import numpy as np
import pytest
from sklearn.datasets import load_digits

from protocol.wire.file_transfer import PLACEHOLDER
from tests.support.fleet import ROUNDS_IN_STEP, Fleet

pytestmark = [pytest.mark.processes, pytest.mark.long]

ROUNDS = 120
EXPERIMENT = f"""\
devices = 4
rounds = {ROUNDS}
method = "two_bits"
data = {{kind = "table", file = "site-{{device}}.csv", test_file = "test.csv", label = "digit"}}
model.kind = "mlp"
training.evaluate_every = 0
graph.kind = "complete"
radio.kind = "ideal"
runtime = {{clock = "wall", site_files = "local"}}
resources.gpus = "none"
"""
LINKS = ({}, {"has_nat": True}, {"has_nat": True}, {"rate_bits_per_s": 1_000_000})


def write_digits(folders):
    """Give the sites the digits 0-2, 3-5, 6-8, and half of 0, 3 and 6; return the labels of the test rows."""
    pixels, digits = load_digits(return_X_y=True)
    table = np.random.default_rng(0).permutation(np.c_[pixels, digits][digits < 9].astype(int))
    test, train = table[:400], table[400:]
    sites = np.where((train[:, -1] % 3 == 0) & (np.arange(len(train)) % 2 == 0), 3, train[:, -1] // 3)
    header = ",".join([*(f"pixel{k}" for k in range(64)), "digit"])
    for site, folder in enumerate(folders):
        for name, rows in {"test.csv": test, f"site-{site}.csv": train[sites == site]}.items():
            np.savetxt(folder / name, rows, fmt="%d", delimiter=",", header=header, comments="")
    return test[:, -1]


def test_sites_learn_despite_late_join_lost_coordinator_and_new_address(commands, hearsay, tmp_path):
    write_digits([tmp_path] * len(LINKS))
    (file := tmp_path / "experiment.toml").write_text(EXPERIMENT)
    undisturbed = hearsay(file, out="undisturbed")  # these two compute while the fleet waits
    isolated = hearsay(file, "method=dpsgd", "aggregation.kind=none", out="isolated")
    with Fleet.open(commands, tmp_path, LINKS, has_relay=True) as fleet:
        coordinator, sites = fleet.coordinator, fleet.sites
        (coordinator.folder / "experiment.toml").write_text(EXPERIMENT)
        digits = write_digits([site.folder for site in sites])
        fleet.invite()
        # A site that has finished waits so long for a coordinator; a new address takes 10 s.
        settings = ("--set=runtime.start_devices=3", "--set=runtime.liveness_wall_s=5")
        coordinator.start("run", "experiment.toml", "--out", "run", *settings)
        for device in range(3):
            fleet.join(device)
        fleet.run_until_all_exchange()
        fleet.join(3)
        fleet.run_until_all_exchange()
        coordinator.switch_off()
        fleet.run_until_all_exchange()
        routes_before = routes(sites)
        sites[0].machine.change_address()
        fleet.run_until_all_exchange()
        fleet.release()
        for site in sites:
            site.finish()
        assert fleet.cut_off(ROUNDS - ROUNDS_IN_STEP) == []
        scores = [accuracy(site, digits) for site in sites]

    assert sites[3].reports()[0]["round"] > 0
    assert [routes_before[link] for link in ((0, 1), (0, 3), (1, 2))] == ["reversed", "direct", "relayed"]
    assert [routes(sites)[link] for link in ((0, 1), (3, 0), (1, 2))] == ["relayed", "reversed", "relayed"]
    # Whether a checkpoint falls due while the coordinator lives depends on the speed of the host.
    assert {file.read_bytes() for file in coordinator.folder.rglob("*.safetensors")} <= {PLACEHOLDER}
    assert scores == pytest.approx([mean_accuracy(undisturbed)] * len(sites), abs=0.03)
    assert min(scores) > mean_accuracy(isolated) + 0.2


def routes(sites):
    """Return the route of the latest round by sender and receiver."""
    traffic = [site.reports()[-1]["traffic"] for site in sites]
    return {(device, int(k)): link["route"] for device, its in enumerate(traffic) for k, link in its.items()}


def accuracy(site, digits):
    """Return the share of test rows that `hearsay predict` gets right with the model on a site's disk."""
    site.start("predict", "model", "test.csv", "--out", "predicted.csv")
    site.finish()
    return np.mean(np.loadtxt(site.folder / "predicted.csv", skiprows=1) == digits)


def mean_accuracy(run):
    code, stdout, stderr = run.finish()
    assert code == 0, stderr
    return json.loads(stdout)["accuracy_mean"]
