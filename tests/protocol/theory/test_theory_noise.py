"""Noise of analog gossip: power and tolerance; and the choice between digital and analog."""

from dataclasses import replace
from math import inf

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from protocol.theory.bounds import analog_bound, gossip_bound, tolerable_noise
from protocol.theory.constants import MAX_ROUNDS, Constants, Training
from protocol.theory.gossip.digital_or_analog import Candidate, forecast

fixed = settings(derandomize=True, deadline=None, max_examples=60)
TASK = Constants(smoothness=2.0, gradient_variance=3.0, heterogeneity=5.0, initial_gap=7.0)
TRAINING = Training(learning_rate=0.001, num_devices=10, num_local_steps=3, num_rounds=40_000)


@fixed
@given(st.floats(0.13, 100), st.floats(0.03, 1))
def test_tolerable_noise_meets_target(target, rate):
    total = tolerable_noise(TASK, TRAINING, consensus_rate=rate, target=target)
    bound = analog_bound(TASK, TRAINING, consensus_rate=rate, noise_power=total / TRAINING.num_rounds)
    if gossip_bound(TASK, TRAINING, consensus_rate=rate) >= target:
        assert total == 0
    else:
        assert bound == pytest.approx(target)


def test_tolerable_noise_without_mixing():
    assert tolerable_noise(TASK, TRAINING, consensus_rate=0.0, target=1e9) == 0


DIGITAL = Candidate(scheme="digital", consensus_rate=0.2, round_cost=10.0)
ANALOG = Candidate(scheme="analog", consensus_rate=0.15, round_cost=1.0, noise_power=1e-4)


def test_forecast_for_budget():
    found = forecast(TASK, TRAINING, ANALOG, budget=100.9)
    expected = analog_bound(TASK, replace(TRAINING, num_rounds=100), consensus_rate=0.15, noise_power=1e-4)
    assert found == (ANALOG, 100, expected)
    assert forecast(TASK, TRAINING, DIGITAL, budget=10.0).bound < inf  # one round is enough
    assert forecast(TASK, TRAINING, replace(ANALOG, round_cost=0.0), budget=1.0).num_rounds == MAX_ROUNDS


@pytest.mark.parametrize(
    ("candidate", "budget"),
    [
        (DIGITAL, 9.9),
        (replace(DIGITAL, consensus_rate=0.07), 100.0),  # eta <= 0.0009
        (replace(DIGITAL, consensus_rate=0.0), 100.0),
    ],
)
def test_forecast_without_valid_bound(candidate, budget):
    assert forecast(TASK, TRAINING, candidate, budget=budget).bound == inf


def test_best_radio_by_budget():
    """Analog affords ten times as many rounds, but its noise sets a lower limit to the error."""

    def bound(candidate, budget):
        return forecast(TASK, TRAINING, candidate, budget=budget).bound

    assert bound(ANALOG, 1e4) < bound(DIGITAL, 1e4)
    assert bound(DIGITAL, 1e6) < bound(ANALOG, 1e6)
    clean = replace(ANALOG, noise_power=0.0, consensus_rate=0.2)
    assert bound(clean, 1e6) < bound(DIGITAL, 1e6)
