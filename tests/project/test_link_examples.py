"""The examples whose link follows its sender, against calculations from positions, fades and formulas."""

import runpy

import numpy as np
import pytest
from scipy.stats import binomtest

import hearsay
from protocol.random_streams import Purpose, link_stream
from tests.support import ROOT
from tests.support.rehearsal import rehearse

FOLDER = ROOT / "examples" / "papers"
MODEL_BITS = 32 * (64 * 32 + 3 * 32 + 32 * 10 + 10 + 20)
"""The parameters of the perceptron, and the checksums of their 20 packets."""
LOSS_BITS = 32 + 32
POWER_W = 0.01
NOISE_W = 10 ** ((-174 + 7 - 30) / 10) * 1e6


def run_example(name, components, **more):
    """Rehearse the settings of an example, with its functions as the given components."""
    file = FOLDER / f"{name}.py"
    assert len(file.read_text(encoding="utf-8").splitlines()) < 60
    settings = runpy.run_path(str(file))["SETTINGS"] | more | {"training.evaluate_every": 0}
    for key, function in components.items():
        section, setting = key.split(".")
        settings.setdefault(section, {})[setting] = f"{file}:{function}"
    return rehearse(hearsay.load_experiment(settings))


def fade(round_, a, b):
    return np.square(link_stream(1, Purpose.FADING, a, b, round_=round_).standard_normal(2)).mean()


def snr(run, round_, a, b):
    distance_m = np.linalg.norm(np.subtract(run.starts[a].position_m, run.starts[b].position_m))
    return POWER_W * 1e-4 / distance_m**3 * fade(round_, a, b) / NOISE_W


def rate_bps(sinr):
    return 1e6 * np.maximum(np.log2(1 + sinr), 0.01)


def test_peer_selection_pays_for_losses_and_chosen_models():
    method = {"aggregation.method": "SelectPeers"}
    run = run_example("peer_selection", method, rounds=4, aggregation={"gossip_steps": 2, "price": 0.1})
    joules = 0.0
    num_models = 0
    for k, a, b in np.argwhere(np.ones((4, 1, 1)) - np.eye(8)).tolist():
        rate = rate_bps(snr(run, k, a, b))
        is_chosen = (run.reports[b][k].loss - run.reports[a][k].loss) * rate / 1e6 > 0.1
        joules += POWER_W * (LOSS_BITS + is_chosen * MODEL_BITS) / rate
        num_models += is_chosen
    assert 20 < num_models < 4 * 28
    assert run.total("tx_j") == pytest.approx(joules)


def test_power_control_has_the_rates_and_losses_of_its_sinrs():
    components = {"radio.channel": "interfering", "policy.kind": "equalise"}
    run = run_example("power_control", components, rounds=30, training={"local_steps": 1})
    full = np.array([[snr(run, k, client, 0) for client in range(1, 9)] for k in range(30)])
    received = full.clip(max=10)
    sinrs = received / (1 + 0.1 * (received.sum(axis=1, keepdims=True) - received))
    joules = np.sum(POWER_W * received / full * MODEL_BITS / rate_bps(sinrs))
    assert run.total("tx_j") == pytest.approx(joules)
    lost = sum(link.packets_lost > 0 for report in run.reports[0] for link in report.links.values())
    assert binomtest(lost, sinrs.size, np.mean(1 - np.exp(-0.2 / sinrs))).pvalue > 0.01


def test_harvesting_devices_rest_and_spend_as_calculated():
    run = run_example("energy_harvesting", {"budget.harvest_joules": "arrivals"}, rounds=30)
    training_j = 5 * 32 * 4e4 * 1e-28 * 1e9**2
    levels_j = np.full(8, 0.001)
    total_j = np.zeros(8)
    neighbours = (np.arange(8)[:, None] + [-1, 1]) % 8
    for k in range(30):
        gains = np.array([[fade(k, a, b) for b in pair] for a, pair in enumerate(neighbours.tolist())])
        sending_j = POWER_W * MODEL_BITS / rate_bps(10 * gains)
        takes_part = levels_j >= training_j + sending_j.max(axis=1)
        spent_j = takes_part * (training_j + (sending_j * takes_part[neighbours]).max(axis=1))
        reports = [run.reports[device][k] for device in range(8)]
        levels_j = np.minimum(levels_j - spent_j + [one.charge.harvested_joules for one in reports], 0.005)
        total_j += spent_j
        assert [one.choice.trains for one in reports] == takes_part.tolist()
        assert [one.charge.battery_joules for one in reports] == pytest.approx(levels_j)
    assert [run.joules(device) for device in range(8)] == pytest.approx(total_j)
