"""Adaptive local steps, compared with a recalculation from the log of a run."""

from math import floor, sqrt

import numpy as np
import pytest
import torch
from torch import nn

from node.learning.model.flat_model import FlatModel
from node.learning.training import Trainer
from node.rounds.planner import Planner
from protocol.experiment.sections.learning import Training
from protocol.wire.frame import FLAG_LEAVES, Kind
from tests.support.data import share_of
from tests.support.rehearsal import experiment_of, rehearse

ROUNDS = 12
IDLE_W, KAPPA, BATCH, CPU_HZ = 0.01, 1e-28, 32, 1e9
CYCLES = (1e6, 2e6, 3e6, 5e6)

ADAPTIVE = {
    "rounds": ROUNDS,
    "training": {"local_steps": "adaptive"},
    "device": {"cycles_per_sample": list(CYCLES), "idle_power_w": IDLE_W},
    "radio": {"fading": "none", "tx_power_dbm": 20},
}
E_J = [KAPPA * CPU_HZ**2 * cycles * BATCH for cycles in CYCLES]
T_S = [cycles * BATCH / CPU_HZ for cycles in CYCLES]


def local_steps(it, device):
    """Return a device's local steps in each round, from its computing time."""
    return [round(report.cost.compute_air_s / T_S[device]) for report in it.reports[device]]


def radio_j(report):
    return sum(heard.tx_j + heard.rx_j for heard in report.links.values())


def reserve(seen, rounds):
    deviation = np.std(seen, ddof=1) if len(seen) > 1 else 0.0
    return np.mean(seen) + 1.645 * deviation / sqrt(rounds)


def latest_ready_s(it, device, k):
    """Return when a device and all its neighbours had finished training in a round."""
    both = [device, *(neighbour.device for neighbour in it.starts[device].neighbours)]
    return max(
        (it.reports[other][k - 1].cost.air_s if k else 0.0) + it.reports[other][k].cost.compute_air_s
        for other in both
        if k < len(it.reports[other])
    )


def decided(it, device, budget_j, budget_s):
    """Recalculate the local steps of a device from its reports and its start message."""
    reports = it.reports[device]
    cost_estimate, ready_s = (
        it.starts[device].cost_estimate,
        [latest_ready_s(it, device, k) for k in range(len(reports))],
    )
    e_j, t_s = E_J[device] + IDLE_W * T_S[device], T_S[device]
    max_energy_j = radio_j(reports[0])  # without retransmissions every exchange has the maximum cost
    seen_j, seen_s, waited_s = (
        [cost_estimate.exchange_j],
        [cost_estimate.exchange_air_s],
        [cost_estimate.waiting_air_s],
    )
    spent_j = clock_s = 0.0
    chosen = [cost_estimate.local_steps]
    for k, report in enumerate(reports):
        computing_j = report.cost.compute_j + IDLE_W * report.cost.compute_air_s
        left_j = budget_j - spent_j - computing_j
        left_s = budget_s - clock_s - report.cost.compute_air_s
        rounds = max(ROUNDS - 1 - k, 1)
        a_j, s_s, w_s = (reserve(seen, rounds) for seen in (seen_j, seen_s, waited_s))
        idle_s = reserve(seen_s, 1) + reserve(waited_s, 1)
        kept_j = 2 * max(max_energy_j + IDLE_W * idle_s - np.mean(seen_j), 0) + IDLE_W * idle_s
        by_joules = ((left_j - a_j - kept_j) / rounds - a_j) / e_j
        by_seconds = ((left_s - s_s - w_s) / rounds - s_s) / t_s
        total_j = report.cost.compute_j + report.cost.idle_j + radio_j(report)
        seen_j.append(total_j - computing_j)
        seen_s.append(report.cost.air_s - ready_s[k])
        waited_s.append(ready_s[k] - clock_s - report.cost.compute_air_s)
        spent_j, clock_s = spent_j + total_j, report.cost.air_s
        # The budget that this exchange leaves must cover the next one.
        next_s = reserve(seen_s, 1) + reserve(waited_s, 1) - np.mean(waited_s)
        next_j = max_energy_j + IDLE_W * (reserve(seen_s, 1) + reserve(waited_s, 1))
        most = ((budget_j - spent_j - next_j) / e_j, (budget_s - clock_s - next_s) / t_s)
        chosen.append(max(min(by_joules, by_seconds, *most), 0))
    return chosen


BUDGETS = {
    "joules": ([0.3, 0.5, 0.4, 0.6], [np.inf] * 4),
    "seconds": ([np.inf] * 4, [5.0, 5.5, 6.0, 7.0]),
    "both": ([0.31, 0.5, 0.4, 0.6], [5.0, 5.5, 6.0, 7.0]),
}


@pytest.mark.parametrize("which", BUDGETS)
def test_local_steps_follow_remaining_budgets(which):
    joules, seconds = BUDGETS[which]
    it = rehearse(experiment_of(**ADAPTIVE, budget={"joules": joules, "seconds": seconds}))
    for device in range(4):
        again = decided(it, device, joules[device], seconds[device])
        done = local_steps(it, device)
        assert len(set(done)) > 1 or which == "joules"
        for number, exact in zip(done, again[: len(done)], strict=True):
            # Float rounding may cross a whole number.
            assert floor(exact - 1e-6) <= number <= floor(exact + 1e-6), (device, done, again)


@pytest.mark.parametrize("scheme", ["gossip", "tree", "ring"])
def test_fast_devices_train_instead_of_waiting(scheme):
    """With equal time budgets all devices fill the same rounds: tau_i t_i + s = T / K."""
    experiment = experiment_of(
        **ADAPTIVE, budget={"run_seconds": 6.0}, aggregation={"kind": scheme, "chunks": 2}
    )
    it = rehearse(experiment)
    exchange_s = min(start.cost_estimate.exchange_air_s for start in it.starts.values())
    for device in range(4):
        fits = (6.0 / ROUNDS - exchange_s) / T_S[device]
        assert it.rounds(device) == ROUNDS
        assert fits - 2 < np.mean(local_steps(it, device)) <= fits, device
        assert it.air_s(device) <= 6.0


def test_energy_budget_is_spent_evenly():
    joules = [0.3, 0.5, 0.4, 0.6]
    it = rehearse(experiment_of(**ADAPTIVE, budget={"joules": joules}))
    for device in range(4):
        done = local_steps(it, device)
        assert it.rounds(device) == ROUNDS
        assert max(done[1:]) - min(done[1:]) <= 2
        # Less than two exchanges and the rounding of local steps are left.
        rest_j = joules[device] - it.joules(device)
        assert 0 <= rest_j < 2 * radio_j(it.reports[device][0]) + 3 * E_J[device]


def test_local_steps_are_stable_with_retransmissions():
    lossy = {"fading": "rayleigh", "tx_power_dbm": 0, "arq": "selective_repeat", "doppler_hz": 5.0}
    joules = [0.3, 0.5, 0.4, 0.6]
    it = rehearse(experiment_of(**ADAPTIVE | {"radio": lossy}, budget={"joules": joules}))
    for device in range(4):
        done = np.array(local_steps(it, device))
        assert it.rounds(device) == ROUNDS
        assert np.abs(np.diff(done[1:])).max() <= 3, done
        assert it.joules(device) > 0.75 * joules[device]


class RecordingPlanner(Planner):
    """A planner that records its next local steps and their mean over the neighbourhood."""

    recorded = {}  # noqa: RUF012 - emptied by the test

    def record_exchange(self, round_, heard):
        super().record_exchange(round_, heard)
        self.recorded.setdefault(self._radio.links.grid.slot, []).append((self._wanted, self._mean))


def test_mean_local_steps_is_harmonic(monkeypatch):
    """Only devices that train in the next round count.

    The graph is the path 1 - 0 - 2 with Metropolis weights of 1/3; device 2 ends with too little energy to
    train.
    """
    monkeypatch.setattr("node.rounds.create.Planner", RecordingPlanner)
    RecordingPlanner.recorded.clear()
    experiment = experiment_of(
        devices=3,
        rounds=8,
        graph={"kind": "star"},
        training={"local_steps": "adaptive"},
        device={"idle_power_w": 0},
        radio={"fading": "none", "tx_power_dbm": 20},
        budget={"joules": [0.4, 0.2, 0.035]},
    )
    it = rehearse(experiment)
    hub, *leaves = (RecordingPlanner.recorded[it.starts[device].slot] for device in range(3))
    assert [len(heard) for heard in (hub, *leaves)] == [8] * 3
    third = 1 / 3
    relayed = 0
    for k in range(7):
        tau = [hub[k][0], leaves[0][k][0], leaves[1][k][0]]
        relayed += tau[2] == 0
        for device, weights in enumerate(
            [(third, third, third), (third, 2 * third, 0), (third, 0, 2 * third)]
        ):
            trained_next = [(w, t) for w, t in zip(weights, tau, strict=True) if w and t]
            expected = sum(w for w, _ in trained_next) / sum(w / t for w, t in trained_next)
            assert (hub, *leaves)[device][k][1] == pytest.approx(expected, rel=1e-6)
        # Local steps are announced one round ahead.
        trained = [round(it.reports[d][k + 1].cost.compute_air_s / 0.064) for d in range(3)]
        assert trained == tau
    assert relayed > 0
    assert it.rounds(2) == 8


def test_deadline_frequency_saves_energy():
    common = {
        "training": {"local_steps": 3},
        "device": {"cycles_per_sample": [1e6, 1e6, 1e6, 5e6], "idle_power_w": 0},
        "budget": {"seconds": 4.0},
    }
    fast = rehearse(experiment_of(**common))
    slow = rehearse(experiment_of(**common | {"device": common["device"] | {"frequency": "deadline"}}))
    for device in range(4):
        cycles = 3 * 32 * common["device"]["cycles_per_sample"][device]
        assert slow.air_s(device) <= 4.0
        assert slow.rounds(device) == fast.rounds(device) == 6
        for report, full in zip(slow.reports[device], fast.reports[device], strict=True):
            cpu_hz = cycles / report.cost.compute_air_s
            assert 1e8 * (1 - 1e-9) <= cpu_hz <= 1e9 * (1 + 1e-9)
            assert report.cost.compute_j == pytest.approx(full.cost.compute_j * (cpu_hz / 1e9) ** 2)
        assert slow.joules(device) < fast.joules(device)
    assert slow.air_s(3) > 0.75 * 4.0  # uses the available time


def test_deadline_frequency_lower_bound():
    """Idle energy limits it: d/df (kappa f^2 + P / f) = 0 at f^3 = P / (2 kappa) = 2.16e26, so 600 MHz."""
    experiment = experiment_of(
        device={"frequency": "deadline", "idle_power_w": 2 * 1e-28 * 6e8**3}, budget={"seconds": 1e4}
    )
    it = rehearse(experiment)
    for report in it.reports[0]:
        assert 2 * 32 * 2e6 / report.cost.compute_air_s == pytest.approx(6e8)


def test_payload_size_of_fixed_local_steps():
    """59 float32 values in packets of 15 with a CRC; only adaptive devices append 16 bytes of statistics."""
    payload = 4 * 59 + 4 * 4
    for settings, size in (({}, payload), ({"training": {"local_steps": "adaptive"}}, payload + 16)):
        it = rehearse(experiment_of(budget={"joules": 0.3}, rounds=2, **settings))
        sizes = {len(data) for _, h, data in it.said[0] if h.kind is Kind.PARAMETERS}
        assert sizes == {size}
        assert not any(header.flags & FLAG_LEAVES for _, header, _ in it.said[0])


def quadratic_gap(averaging):
    """Train with unequal local steps on different data; return the squared gradient norm at the mean model.

    With softmax regression, full batches and exact averaging, only the bias of unequal local steps remains.
    """
    rng, taus = np.random.default_rng(0), (1, 1, 2, 4, 12)
    shares = []
    for device in range(len(taus)):
        y = torch.from_numpy(rng.choice(3, size=32, p=np.roll([0.8, 0.1, 0.1], device % 3)))
        centre = rng.standard_normal(4)
        x = torch.from_numpy(rng.standard_normal((32, 4)) + centre + np.eye(4)[y.numpy()]).float()
        shares.append(share_of(x, y, x, y))
    training = Training(local_steps="adaptive", averaging=averaging, learning_rate=0.05)
    common, trainers = torch.zeros(15), []
    for device, share in enumerate(shares):
        x = torch.zeros(15)
        module = nn.Linear(4, 3)
        module.weight, module.bias = nn.Parameter(x[:12].view(3, 4)), nn.Parameter(x[12:])
        trainers.append((x, Trainer(FlatModel(module, x), share, training, seed=1, device=device)))
    reference = len(taus) / sum(1 / tau for tau in taus)
    for _ in range(400):
        for (x, trainer), tau in zip(trainers, taus, strict=True):
            x.copy_(common)
            trainer.local_sgd(tau, reference)
        common = torch.stack([x for x, _ in trainers]).mean(0)
    weight = common.clone().requires_grad_()
    loss = sum(
        nn.functional.cross_entropy(
            share.train.whole().x @ weight[:12].view(3, 4).T + weight[12:], share.train.whole().y
        )
        for share in shares
    )
    (loss / len(shares)).backward()
    return float(weight.grad.square().sum())


@pytest.mark.release
def test_normalised_updates_remove_bias():
    plain, normalised = quadratic_gap("plain"), quadratic_gap("normalised")
    assert normalised < plain / 10, (normalised, plain)
