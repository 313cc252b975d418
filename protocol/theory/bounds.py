"""Convergence bounds: upper bounds on E||grad F||^2, averaged over a run.

B1: exact averaging of normalised updates. B2: digital gossip. B3: analog gossip. Derived for this project
from the models of Yan and Li, arXiv 2403.20075 (B1) and arXiv 2308.06496 (B2, B3); docs/theory.md has the
derivations. The bounds rank choices, they do not predict losses. Symbols are defined in
protocol/theory/constants.py; delta is the consensus rate of protocol/theory/gossip/contraction.py.
"""

from dataclasses import dataclass
from math import inf, sqrt
from typing import Final, Literal, NamedTuple, TypeAlias

import numpy as np
import numpy.typing as npt

from protocol.arrays import Floats
from protocol.theory.constants import Constants, Training
from protocol.theory.tradeoff import stationary_point

Condition: TypeAlias = Literal["eta L tref", "eta^2 L^2 tau_max (tau_max - 1)", "eta^2 L^2 A"]

GOSSIP_STEP_LIMIT: Final = 4 * sqrt(10)
"""B2 needs eta <= delta / (4 sqrt(10) L tau)."""


@dataclass(frozen=True, kw_only=True)
class Coefficients:
    """Coefficients of B1: a / (K tref) + b + c (tbar - 1) + h A, see `averaging_bound`."""

    a: float
    """4 Delta / eta: initial gap."""
    b: float
    """4 L eta sigma^2 / N: gradient noise that remains after averaging."""
    c: float
    """4 L^2 eta^2 sigma^2: gradient noise that local steps accumulate."""
    h: float
    """(32/3) L^2 eta^2 zeta^2: drift of devices towards their own data."""


class Violation(NamedTuple):
    """A condition of B1 that does not hold: its left side, and the limit of that side."""

    condition: Condition
    value: float
    limit: float


def coefficients(constants: Constants, *, learning_rate: float, num_devices: int) -> Coefficients:
    """Return the coefficients of B1."""
    L, eta = constants.smoothness, learning_rate
    return Coefficients(
        a=4 * constants.initial_gap / eta,
        b=4 * L * eta * constants.gradient_variance / num_devices,
        c=4 * L**2 * eta**2 * constants.gradient_variance,
        h=32 / 3 * L**2 * eta**2 * constants.heterogeneity,
    )


def averaging_bound(coefficients: Coefficients, local_steps: npt.ArrayLike, *, num_rounds: int) -> float:
    """Return B1: exact averaging of updates scaled to tref local steps, with the same tau_i in each round.

    B1 = a / (K tref) + b + c (tbar - 1) + h A
    tref = 1 / mean(1 / tau_i),  tbar = mean tau_i,  A = mean tau_i (tau_i - 1)

    local_steps: tau_i >= 1, shape (N,); with momentum FedNova's sum of step weights instead. B1 holds if
    `violated_conditions` is empty. zeta^2 must hold for each device unless all tau_i are equal.
    """
    tau = np.asarray(local_steps, dtype=np.float64)
    drift = float((tau * (tau - 1)).mean())
    per_round = coefficients.b + coefficients.c * (float(tau.mean()) - 1) + coefficients.h * drift
    return coefficients.a / (num_rounds * harmonic_mean(tau)) + per_round


def harmonic_mean(local_steps: Floats) -> float:
    """Return tref = 1 / mean(1 / tau_i); normalised updates are scaled to it."""
    assert local_steps.min() >= 1, "every device in the mean needs at least one local step"
    return 1 / float((1 / local_steps).mean())


def violated_conditions(
    constants: Constants, local_steps: npt.ArrayLike, *, learning_rate: float
) -> tuple[Violation, ...]:
    """Return the conditions of B1 on the learning rate that are violated; empty if B1 holds.

    eta L tref <= 1/2,  eta^2 L^2 tau_max (tau_max - 1) <= 1/4,  eta^2 L^2 A <= 3/32
    """
    tau = np.asarray(local_steps, dtype=np.float64)
    step = learning_rate * constants.smoothness
    drifts = tau * (tau - 1)
    conditions = (
        Violation("eta L tref", step * harmonic_mean(tau), 1 / 2),
        Violation("eta^2 L^2 tau_max (tau_max - 1)", step**2 * float(drifts.max()), 1 / 4),
        Violation("eta^2 L^2 A", step**2 * float(drifts.mean()), 3 / 32),
    )
    return tuple(condition for condition in conditions if condition.value > condition.limit)


def drift_power(constants: Constants, num_local_steps: float) -> float:
    """Return 80 tau^2 zeta^2 + 40 tau sigma^2: disagreement after tau local steps, for eta = delta = 1."""
    return (
        80 * num_local_steps**2 * constants.heterogeneity + 40 * num_local_steps * constants.gradient_variance
    )


def gossip_bound(constants: Constants, training: Training, *, consensus_rate: float) -> float:
    """Return B2, digital gossip: bounds E||grad F||^2 at the mean model, averaged over all K tau local steps.

    B2 = 2 Delta / (eta K tau) + L eta sigma^2 / N + L^2 eta^2 (80 tau^2 zeta^2 + 40 tau sigma^2) / delta^2

    consensus_rate: delta in (0, 1]; inf omits the disagreement; 0 has no bound, so the result is inf. B2
    holds if eta <= `largest_gossip_learning_rate`.
    """
    if consensus_rate <= 0:
        return inf
    L, eta, tau = constants.smoothness, training.learning_rate, training.num_local_steps
    return (
        2 * constants.initial_gap / (eta * training.num_rounds * tau)
        + L * eta * constants.gradient_variance / training.num_devices
        + (L * eta / consensus_rate) ** 2 * drift_power(constants, tau)
    )


def analog_bound(
    constants: Constants, training: Training, *, consensus_rate: float, noise_power: float
) -> float:
    """Return B3, analog gossip: B2 plus the effect of receiver noise.

    B3 = B2 + nu^2 (L / (eta tau N) + (20/7) L^2 / delta)

    noise_power: nu^2, E||n_i||^2 over all parameters, averaged over devices and rounds.
    """
    digital = gossip_bound(constants, training, consensus_rate=consensus_rate)
    if digital == inf:
        return inf
    return digital + noise_power * noise_gain(constants, training, consensus_rate=consensus_rate)


def noise_gain(constants: Constants, training: Training, *, consensus_rate: float) -> float:
    """Return L / (eta tau N) + (20/7) L^2 / delta: increase of B3 per unit of noise power in each round."""
    L = constants.smoothness
    steps = training.learning_rate * training.num_local_steps * training.num_devices
    return L / steps + 20 / 7 * L**2 / consensus_rate


def largest_gossip_learning_rate(
    constants: Constants, *, num_local_steps: int, consensus_rate: float
) -> float:
    """Return the largest learning rate for which B2 and B3 hold, delta / (4 sqrt(10) L tau)."""
    return consensus_rate / (GOSSIP_STEP_LIMIT * constants.smoothness * num_local_steps)


def best_gossip_learning_rate(constants: Constants, training: Training, *, consensus_rate: float) -> float:
    """Return the learning rate with the lowest B2 for given tau and K; `training.learning_rate` is ignored.

    B2 is convex in eta; its derivative is zero at the positive root of

        2 q eta^3 + s eta^2 = 2 Delta / (K tau)
        s = L sigma^2 / N,   q = L^2 (80 tau^2 zeta^2 + 40 tau sigma^2) / delta^2
    """
    tau = training.num_local_steps
    root = stationary_point(
        linear=constants.smoothness * constants.gradient_variance / training.num_devices,
        quadratic=(constants.smoothness / consensus_rate) ** 2 * drift_power(constants, tau),
        pull=2 * constants.initial_gap / (training.num_rounds * tau),
    )
    limit = largest_gossip_learning_rate(constants, num_local_steps=tau, consensus_rate=consensus_rate)
    return min(root, limit)


def tolerable_noise(
    constants: Constants, training: Training, *, consensus_rate: float, target: float
) -> float:
    """Return the largest sum of nu_k^2 over all rounds with which B3 meets the target; 0 if B2 misses it.

    sum_k nu_k^2 <= K (target - B2) / (L / (eta tau N) + 20 L^2 / (7 delta))

    This is a safe level, not a threshold: if noise dominates, B3 is loose by one to two orders of magnitude.
    """
    left = target - gossip_bound(constants, training, consensus_rate=consensus_rate)
    if left <= 0:
        return 0.0
    return training.num_rounds * left / noise_gain(constants, training, consensus_rate=consensus_rate)
