"""Outer optimisers, robust rules and attacks with a server, against plain loops of the papers' equations."""

import numpy as np
import pytest

from coordinator.network.network import lay_out
from protocol.errors import BadInput
from protocol.experiment.participation import chosen
from tests.support.byzfl_oracle import aggregators
from tests.support.rehearsal import rehearse
from tests.support.server_runs import NUM_VALUES, losses, minimum, quadratic

FLIPS = {"kind": "sign_flip", "devices": [2]}


def global_model(experiment):
    return rehearse(experiment).parameters["device-0.safetensors"]


def with_attack(experiment, attack):
    return type(experiment).model_validate(experiment.model_dump() | {"attack": [attack]})


def plain_loop(experiment, step, flipped=()):
    """Return the global model; step: takes the updates of a round as rows, and returns the model's change."""
    own, x = losses(experiment), np.zeros(NUM_VALUES)
    for round_ in range(experiment.rounds):
        updates = []
        for i in chosen(experiment, round_):
            (a, b), y = own[i], x.copy()
            for _ in range(experiment.training.local_epochs or experiment.training.local_steps):
                y -= 0.1 * (a * (y - b)).mean(0)
            updates.append((y - x) * (-4 if i in flipped else 1))
        x = x + step(np.array(updates))
    return x


@pytest.mark.parametrize("adam", [False, True], ids=["fedavgm", "fedadam"])
def test_outer_optimiser_is_that_of_the_paper(adam):
    """Hsu et al., arXiv 1909.06335; Reddi et al., ICLR 2021, algorithm 2."""
    m, v = np.zeros(NUM_VALUES), np.full(NUM_VALUES, 1e-6)

    def step(updates):
        delta = updates.mean(0)
        m[:] = 0.9 * m + (0.1 if adam else 1) * delta
        v[:] = 0.99 * v + 0.01 * delta**2
        return 0.3 * m / (np.sqrt(v) + 1e-3 if adam else 1)

    outer = {"correction": "outer", "outer_momentum": 0.9, "outer_rate": 0.3, "outer_adam": adam}
    experiment = quadratic(aggregation=outer | {"participation": 0.5})
    np.testing.assert_allclose(global_model(experiment), plain_loop(experiment, step), atol=1e-5)


def by_norm(updates):
    return updates[np.argsort((updates**2).sum(1))]


def centred_clipping(updates):
    radius = np.sqrt((by_norm(updates)[:-1] ** 2).sum())
    return (updates * np.minimum(1, radius / np.linalg.norm(updates, axis=1, keepdims=True))).mean(0)


RULES = {
    "weighted_mean": lambda updates: updates.mean(0),
    "median": lambda updates: np.median(updates, axis=0),
    "trimmed_mean": lambda updates: aggregators.TrMean(1)(updates),
    "krum": lambda updates: aggregators.Krum(2)(updates),  # byzfl sums over one more than the paper
    "clipping": centred_clipping,
    "nearest_neighbours": lambda updates: by_norm(updates)[:-1].mean(0),
}


@pytest.mark.parametrize("rule", RULES)
def test_rule_combines_the_updates_of_the_sampled_devices_with_that_of_an_attacker(rule):
    # The losses are symmetric, so other sizes give ties, which rounding would decide.
    devices, share = (9, 0.6) if rule == "krum" else (7, 0.7)
    experiment = quadratic(devices=devices, rounds=4, aggregation={"rule": rule, "participation": share})
    assert {0 in chosen(experiment, round_) for round_ in range(4)} == {True, False}
    expected = plain_loop(experiment, RULES[rule], flipped=[2])
    np.testing.assert_allclose(global_model(with_attack(experiment, FLIPS)), expected, atol=1e-5)


def test_a_rule_compares_updates_without_the_weights_of_their_devices():
    experiment = quadratic(
        rounds=3,
        aggregation={"rule": "median"},
        data={"num_samples": 24, "partition": "quantity", "dirichlet_alpha": 1.0},
        training={"device_weights": "samples", "local_epochs": 2},
    )
    np.testing.assert_allclose(global_model(experiment), plain_loop(experiment, RULES["median"]), atol=1e-5)


def test_median_withstands_noise_over_a_lossy_radio_and_the_mean_does_not():
    def distance(rule):
        radio = {"kind": "digital", "snr": "given", "snr_db": 9.0, "fading": "none", "modulation": "qpsk"}
        experiment = quadratic(
            devices=6, rounds=10, aggregation={"rule": rule}, radio=radio, codec={"packet_bytes": 16}
        )
        attacked = with_attack(experiment, {"kind": "noise", "devices": [2], "strength": 1000})
        return np.abs(global_model(attacked) - minimum(experiment, [0, 1, 3, 4, 5])).max()

    assert distance("median") < 3 < 30 < distance("weighted_mean")


@pytest.mark.parametrize(("rule", "needed"), [("median", 3), ("krum", 5), ("nearest_neighbours", 2)])
def test_a_rule_needs_enough_sampled_devices_to_move_the_model(rule, needed):
    def sampling(number):
        return quadratic(devices=5, rounds=1, aggregation={"rule": rule, "participation": number / 5})

    assert global_model(sampling(needed)).any()
    with pytest.raises(BadInput, match=rf"needs {needed} updates.*aggregation\.participation"):
        lay_out(sampling(needed - 1))
