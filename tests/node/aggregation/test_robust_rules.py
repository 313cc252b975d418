"""Robust rules and lies as functions: against byzfl, plain loops, and their guarantees."""

from math import inf, nan, sqrt

import numpy as np
import pytest
import torch

from node.aggregation.robust import rules
from node.aggregation.robust.attacks import lie
from node.aggregation.robust.rules import RULES, squared_distance
from protocol.experiment.sections.aggregation import ROBUST_RULES, neighbours_needed
from protocol.experiment.sections.attacks import Attack
from tests.support.byzfl_oracle import aggregators, attacks

every_rule = pytest.mark.parametrize("rule", ROBUST_RULES)
LIES = (nan, inf, -inf, 3e38, -3e38, 1e20, -50.0, 2.0, 0.0)


def drawn(num_vectors, seed=0, num_values=23):
    """Return vectors of different lengths, so that some are far from the others."""
    rng = np.random.default_rng(seed)
    return (rng.normal(size=(num_vectors, num_values)) * rng.uniform(1, 3, (num_vectors, 1))).astype("f4")


def apply(rule, vectors, f, weights=None):
    weights = [1 / len(vectors)] * (len(vectors) - 1) if weights is None else list(weights)
    given = torch.tensor(vectors, dtype=torch.float32)
    mixed = RULES[rule](given, weights, f).numpy()
    np.testing.assert_array_equal(given, np.float32(vectors))
    return mixed


def close(found, expected):
    np.testing.assert_allclose(found, expected, rtol=1e-5, atol=1e-5, equal_nan=False)  # float32


def clipped_gossip(vectors, f):
    """Byzfl has the step, but a fixed radius; with equal weights the adaptive one is this."""
    squares = np.sort(((vectors[1:] - vectors[0]) ** 2).sum(1))
    rule = aggregators.CenteredClipping(tau=sqrt(squares[:-f].sum() / f) if f else inf)
    rule.m = vectors[0]
    with np.errstate(divide="ignore"):  # by the own vector's distance
        return rule(vectors)


ORACLES = {
    "trimmed_mean": lambda vectors, f: aggregators.TrMean(f)(vectors),
    "median": lambda vectors, f: aggregators.Median()(vectors),
    # byzfl sums over the m - f - 1 nearest, one more than the paper.
    "krum": lambda vectors, f: aggregators.Krum(f + 1)(vectors),
    "clipping": clipped_gossip,
    "nearest_neighbours": lambda vectors, f: aggregators.MoNNA(f, idx=0)(vectors),
}


@every_rule
@pytest.mark.parametrize(("num_vectors", "f"), [(4, 0), (5, 1), (8, 1), (8, 2), (12, 2), (13, 5)])
def test_rules_equal_those_of_byzfl(rule, num_vectors, f, monkeypatch):
    monkeypatch.setattr(rules, "BLOCK_VALUES", 10)
    for seed in range(8):
        vectors = drawn(num_vectors, seed)
        vectors[-1] *= 1 + 5 * (seed % 2)
        close(apply(rule, vectors, f), ORACLES[rule](vectors.astype(float), f))


@pytest.mark.parametrize(
    ("kind", "strength", "oracle"),
    [
        ("sign_flip", 1, attacks.SignFlipping()),
        ("sign_flip", "auto", attacks.InnerProductManipulation(4.0)),
        ("ipm", "auto", attacks.InnerProductManipulation(0.5)),
        ("alie", "auto", attacks.ALittleIsEnough(-1.5)),  # byzfl adds the deviation
    ],
)
def test_lies_equal_those_of_byzfl_over_what_was_heard(kind, strength, oracle):
    honest, attack = drawn(6), Attack(kind=kind, devices=(0,), strength=strength)
    heard = honest.copy()
    heard[:2, :10], heard[:, -1] = nan, nan
    found = lie(attack, torch.from_numpy(heard)).numpy()
    close(found[:10], oracle(honest[2:, :10]))
    close(found[10:-1], oracle(honest[:, 10:-1]))
    assert np.isnan(found[-1])


def test_without_attackers_rules_are_means():
    vectors, weights = drawn(5), np.array([0.1, 0.2, 0.05, 0.3])
    close(apply("clipping", vectors, 0, weights), vectors[0] + weights @ (vectors[1:] - vectors[0]))
    for rule in ("trimmed_mean", "nearest_neighbours"):
        close(apply(rule, vectors, 0, weights), vectors.mean(0))


def attacked(seed, f):
    """Return honest vectors with lost values, and the same with f lies among the neighbours."""
    rng = np.random.default_rng(seed)
    honest = drawn(rng.integers(2, 8), seed)
    honest[1:][rng.random(honest[1:].shape) < rng.choice([0, 0.3, 0.7])] = nan
    lies = rng.choice(LIES, (f, rng.choice([1, honest.shape[1]]))) + np.zeros(honest.shape[1])
    return honest, np.vstack([honest[0], rng.permutation(np.vstack([honest[1:], lies]))])


@pytest.mark.parametrize("rule", ["trimmed_mean", "median"])
def test_whatever_the_lies_coordinates_stay_in_the_honest_range(rule):
    for seed in range(150):
        honest, vectors = attacked(seed, f := 1 + seed % 3)
        mixed = apply(rule, vectors, f)
        assert (np.nanmin(honest, 0) - 1e-6 <= mixed).all()
        assert (mixed <= np.nanmax(honest, 0) + 1e-6).all()


@every_rule
def test_huge_and_not_finite_values_never_win(rule):
    for seed in range(60):
        _, vectors = attacked(seed, f := 1 + seed % 3)
        assert np.abs(apply(rule, vectors, f)).max() < 60  # the mildest lie is 50


def test_under_clipping_liars_move_x_by_at_most_b_tau():
    """Both liars are the farthest, and together they reach the bound."""
    vectors, weights = drawn(7), np.array([0.05, 0.1, 0.05, 0.1, 0.2, 0.15])
    own, b = vectors[0], 0.35
    differences = vectors[1:5] - own
    distances = np.linalg.norm(differences, axis=1)
    tau = sqrt(weights[:4] @ distances**2 / b)
    of_honest = own + (weights[:4] * np.minimum(1, tau / distances)) @ differences
    for size in (30, 1e6, 1e37):
        vectors[5:] = size * drawn(2, 1)
        assert np.linalg.norm(apply("clipping", vectors, 2, weights) - of_honest) < b * tau
        vectors[5] = vectors[6]
        assert np.linalg.norm(apply("clipping", vectors, 2, weights) - of_honest) == pytest.approx(b * tau)


@every_rule
@pytest.mark.parametrize("missing", [nan, inf, -inf])
def test_a_neighbour_that_was_not_heard_is_no_vote(rule, missing):
    vectors, weights = drawn(8), [0.1] * 7
    without = apply(rule, vectors[:6], 1, weights[:5])
    vectors[6:] = missing
    close(apply(rule, vectors, 1, weights), without)


@pytest.mark.parametrize("rule", ["trimmed_mean", "median"])
def test_a_lost_value_is_no_vote(rule):
    vectors = drawn(6, num_values=200)
    vectors[1:][np.random.default_rng(1).random((5, 200)) < 0.4] = nan
    votes = [column[np.isfinite(column), None] for column in vectors.T]
    assert {len(one) for one in votes} >= {2, 3, 6}
    close(apply(rule, vectors, 1), [(ORACLES[rule](one, 1) if len(one) > 2 else one[0])[0] for one in votes])


def test_distances_are_scaled_up_from_what_arrived():
    assert squared_distance(torch.tensor([0, 0, nan, 0]), torch.tensor([3, nan, 1, 4])) == 50
    # The second neighbour is the farthest, though the sum of its squares is not the largest.
    vectors = [[0, 0, 0, 0], [2, 2, 2, 2], [3, nan, nan, nan], [1, 1, nan, 1]]
    close(apply("nearest_neighbours", vectors, 1), [1, 1, 1, 1])
    close(apply("krum", [[9, 9], [0, 0], [1, nan], [2, 2], [-9, 30]], 1), [1, 9])


@every_rule
@pytest.mark.parametrize("f", [0, 1, 2])
def test_a_device_moves_only_with_the_neighbours_that_plans_ask_for(rule, f):
    def moves(num_neighbours):
        cases = [drawn(1 + num_neighbours, seed) for seed in range(10)]
        return any((apply(rule, vectors, f) != vectors[0]).any() for vectors in cases)

    assert moves(neighbours_needed(rule, f))
    assert not moves(neighbours_needed(rule, f) - 1)


@pytest.mark.parametrize("lost", [0, 0.3])
@pytest.mark.parametrize("size", [1, 1e6, 1e19, 1e37])
def test_distances_from_products_do_not_cancel(size, lost, monkeypatch):
    """Three liars are far from the others and near each other, and two of them agree."""
    monkeypatch.setattr(rules, "PRODUCT_VALUES", 10)
    vectors = 1000 + drawn(8) / 1000
    vectors[5:, :4], vectors[7, 4:] = size, vectors[6, 4:]
    vectors[np.random.default_rng(1).random(vectors.shape) < lost] = nan
    vectors[4] = inf if lost else vectors[4]
    rows = torch.from_numpy(vectors)
    expected = np.array([[squared_distance(a, b) for b in rows] for a in rows])
    np.fill_diagonal(expected, inf)
    np.testing.assert_allclose(rules._squared_distances(rows), expected, rtol=1e-6)
