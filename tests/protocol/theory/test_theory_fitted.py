"""The choice of rounds from a fitted bound, against its closed form and by hand."""

from math import sqrt

import pytest

from protocol.theory.caps import Budget, PlannedCosts
from protocol.theory.fitted import FITTED_ROUNDS, RoundFit, best_rounds, plain_step_table, step_table


def costs(exchange):
    return PlannedCosts(local_j=1.0, local_air_s=0.5, aggregation_j=exchange, aggregation_air_s=exchange / 2)


def table_of(steps, exchange, max_rounds=10**6):
    return step_table([Budget(energy_j=steps)] * 3, [costs(exchange)] * 3, max_rounds=max_rounds)


@pytest.mark.parametrize("budget", [Budget(energy_j=1e4), Budget(air_s=5e3), Budget(energy_j=9e4, air_s=5e3)])
@pytest.mark.parametrize(("exchange", "drift_steps"), [(2, 8), (3, 100), (50, 20)])
def test_equal_devices_follow_the_closed_form(budget, exchange, drift_steps):
    table = step_table([budget] * 3, [costs(exchange)] * 3, max_rounds=10**6)
    expected = 1e4 / (exchange + sqrt(exchange * drift_steps))
    assert best_rounds(table, drift_steps) == pytest.approx(expected, rel=0.03)


def test_table_has_harmonic_means_while_all_devices_can_train():
    table = dict(step_table([Budget(energy_j=12), Budget(energy_j=60)], [costs(2)] * 2, max_rounds=99))
    assert list(table) == [1, 2, 3, 4]
    assert table[2] == pytest.approx(2 / (1 / 4 + 1 / 28))


def test_table_ends_at_the_rounds_of_the_experiment():
    assert table_of(1e4, 2, max_rounds=77)[-1][0] == 77


def fitted(slowdown, max_rounds=10**6):
    """Return the fit of a device after all measurements, each of 10 steps per round."""
    fit = RoundFit(table_of(1e4, 4, max_rounds), max_rounds)
    for round_ in range(FITTED_ROUNDS + 1):
        fit.begin_round(round_)
        fit.receive(round_, fit.to_send(round_, slowdown if round_ else None), 10.0)
    return fit


@pytest.mark.parametrize(("slowdown", "drift_steps"), [(3.5, 4), (1.4, 25), (-7.0, 100), (1e9, 10 / 9)])
def test_rounds_follow_the_measured_slowdown(slowdown, drift_steps):
    assert fitted(slowdown).num_rounds == pytest.approx(1e4 / (4 + sqrt(4 * drift_steps)), rel=0.03)


def test_rounds_stay_within_those_of_the_experiment():
    assert fitted(3.5, max_rounds=50).num_rounds == 50


def test_an_exchange_without_numbers_does_not_end_the_fit():
    fit = RoundFit(table_of(1e4, 4), 10**6)
    for round_ in range(FITTED_ROUNDS + 2):
        fit.begin_round(round_)
        sent = fit.to_send(round_, 3.5)
        fit.receive(round_, None if round_ == 2 else sent, 10.0)
    assert sent == pytest.approx(1e4 / 8, rel=0.03)


def test_a_restarted_device_takes_the_rounds_of_the_others():
    other, restarted = fitted(3.5), RoundFit(table_of(1e4, 4), 10**6)
    round_ = restarted.num_rounds + 5
    restarted.begin_round(round_)
    assert restarted.num_rounds > round_ + 1
    assert restarted.to_send(round_, None) is None
    restarted.receive(round_, other.to_send(round_, None), 10.0)
    assert restarted.to_send(round_ + 1, None) == other.num_rounds


@pytest.mark.parametrize(
    ("other_j", "steps", "last"), [(6, (4 * 10 + 1) / 5, 40), (75, 9.1, 25), (1e9, 12, 40)]
)
def test_plain_table_keeps_all_but_weak_devices_and_caps_strong_ones(other_j, steps, last):
    budgets = [*[Budget(energy_j=120)] * 4, Budget(energy_j=other_j)]
    table = dict(plain_step_table(budgets, [costs(2)] * 5, max_rounds=99))
    assert table[10] == pytest.approx(steps)
    assert max(table) == last
