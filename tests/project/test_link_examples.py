"""The examples whose link follows its sender, against calculations from positions, fades and formulas."""

import runpy
from functools import cache

import numpy as np
import pytest
import torch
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

DRONES = {"graph.kind": "cells", "aggregation.method": "TwoTiers", "radio.channel": "air_to_ground"}
SMALL = {"model": {"kind": "mlp", "hidden": [32]}, "device.cycles_per_sample": 1e4}
BY_AGE = {"aggregation.method": "AgeWeighted"}


def run_example(name, components, **more):
    return rehearse(example(name, components, **more))


def example(name, components, **more):
    """Return the experiment of an example, with its functions as the given components."""
    file = FOLDER / f"{name}.py"
    assert len(file.read_text(encoding="utf-8").splitlines()) < 60
    settings = runpy.run_path(str(file))["SETTINGS"] | more | {"training.evaluate_every": 0}
    for key, function in components.items():
        section, setting = key.split(".")
        settings.setdefault(section, {})[setting] = f"{file}:{function}"
    return hearsay.load_experiment(settings)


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


def test_two_drones_take_the_time_and_energy_of_their_uplinks():
    run = run_example("two_drones", DRONES, rounds=8, **SMALL)
    training_s = 5 * 32 * 1e4 / 1e9
    backhaul_s = MODEL_BITS / rate_bps(10**2.5)
    air_s = 0.0
    joules = 0.0
    nearer = set()
    for k in range(8):
        along_m = np.abs(np.arange(-250, 251, 100)[:, None] - np.array([1, -1]) * 200 * np.cos(0.3 * k))
        uplinks_s = MODEL_BITS / rate_bps(100 * (1 + (along_m.min(axis=1) / 50) ** 2) ** -1.5)
        air_s += training_s + uplinks_s.max() + backhaul_s
        joules += 6 * training_s * 1e-28 * 1e9**3 + POWER_W * (uplinks_s.sum() + 2 * backhaul_s)
        nearer.add(along_m[0].argmin())
    assert nearer == {0, 1}
    assert run.air_s(3) == pytest.approx(air_s)
    assert sum(map(run.joules, range(9))) == pytest.approx(joules)
    server = {"devices": 7, "rounds": 8, "radio.kind": "ideal", "training.evaluate_every": 0}
    server |= {"aggregation": {"kind": "server", "server_trains": False}}
    fedavg = rehearse(hearsay.load_experiment(server | SMALL))
    losses = [np.mean([one.reports[d][-1].loss for d in sorted(one.reports)[-6:]]) for one in (run, fedavg)]
    assert losses[0] == pytest.approx(losses[1], rel=0.1)
    assert len({x.tobytes() for x in run.parameters.values()}) == 1


def test_sensing_clients_spend_and_wait_as_calculated():
    run = run_example("sensing", {"policy.kind": "trade"}, rounds=16)
    batch_j = 2e-4 + 32 * 1e4 * 1e-28 * 1e9**2
    batch_s = 0.005 + 32 * 1e4 / 1e9
    levels_j = np.zeros(6)
    total_j = np.zeros(6)
    air_s = 0.0
    for k in range(16):
        uplinks_s = MODEL_BITS / rate_bps(np.array([fade(k, client, 0) for client in range(1, 7)]))
        uplinks_j = POWER_W * uplinks_s
        batches = np.minimum((levels_j - uplinks_j) // batch_j, 20) * (uplinks_j <= levels_j / 4)
        spent_j = (batches > 0) * (batches * batch_j + uplinks_j)
        air_s += ((batches > 0) * (batches * batch_s + uplinks_s)).max() or 20 * (batch_s - 0.005)
        levels_j += 5e-4 - spent_j
        total_j += spent_j
        assert [run.reports[client][k].local_steps for client in range(1, 7)] == batches.tolist()
    assert total_j.all()
    assert [run.joules(client) for client in range(1, 7)] == pytest.approx(total_j)
    assert run.air_s(0) == pytest.approx(air_s)


class Pulled(hearsay.Task):
    """Pulls each parameter towards the mean label of the device, which NumPy can repeat."""

    def loss(self, model, batch):
        target = batch.y.double().mean().item()
        return sum((one - target).square().sum() for one in model.parameters()) / 2

    def evaluate(self, model, data):
        return {"loss": 0.0}


def constant_labels(device):
    samples = np.zeros((32, 2), np.float32), np.full(32, float(device % 5))
    return hearsay.Dataset(*samples, *samples)


def zeros():
    model = torch.nn.Linear(2, 5, bias=False)
    torch.nn.init.zeros_(model.weight)
    return model


def test_gossip_weighted_by_age_equals_a_replay_of_the_logged_rounds():
    own = {"data": "constant_labels", "model": "zeros", "task": "Pulled"}
    own = {section: {"kind": f"{__file__}:{name}"} for section, name in own.items()}
    training = {"local_steps": 2, "learning_rate": 0.1}
    run = run_example("age_weighted", BY_AGE, rounds=14, training=training, **own)
    logged = {(d, k): one.method_values for d in range(8) for k, one in enumerate(run.reports[d])}

    @cache
    def trained(device, round_):
        return device % 5 + 0.9**2 * (mixed(device, round_ - 1) - device % 5)

    @cache
    def mixed(device, round_):
        if round_ < 0:
            return np.float64(0)
        own = trained(device, round_)
        rounds = {int(name[-1]): int(k) for name, k in logged[device, round_].items() if name != "age_s"}
        return own + sum(
            (trained(d, k) - own) / 3 / np.sqrt(1 + max(round_ - k, 0)) for d, k in rounds.items()
        )

    ages = {k - value for (_, k), one in logged.items() for name, value in one.items() if name != "age_s"}
    assert min(ages) < 0
    assert max(ages) > 4
    for device, x in enumerate(run.parameters.values()):
        np.testing.assert_allclose(x, mixed(device, 13), rtol=1e-5)


@pytest.mark.parametrize(
    ("name", "components"),
    [("two_drones", DRONES), ("sensing", {"policy.kind": "trade"}), ("age_weighted", BY_AGE)],
)
def test_examples_resume_with_equal_bits(name, components):
    experiment = example(name, components, rounds=8, **SMALL if name == "two_drones" else {})
    run = rehearse(experiment, checkpoint_every=5)
    resumed = rehearse(experiment, seed=1, resumes=(run, 5))
    np.testing.assert_equal(resumed.parameters, run.parameters)
    for device, reports in resumed.reports.items():
        found, expected = (
            [(one.cost, one.method_values) for one in its] for its in (reports, run.reports[device])
        )
        assert found == expected[5:]
