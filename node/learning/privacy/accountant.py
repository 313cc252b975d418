"""Epsilon of a number of private steps, and the noise for a given epsilon, by Rényi accounting.

Source: Mironov, Talwar and Zhang, "Rényi differential privacy of the sampled Gaussian mechanism", 2019.
"""

from bisect import bisect_right
from collections.abc import Sequence
from functools import lru_cache
from math import exp, isclose

import numpy as np
import numpy.typing as npt

from node.learning.privacy.library import opacus
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment
from protocol.experiment.sections.learning import Training
from protocol.experiment.sections.privacy import LEAST_NOISE, Privacy
from protocol.stored.privacy_spent import PrivacyPhase, PrivacySpent
from protocol.training_rounds import training_rounds

ORDERS = (*(1 + tenths / 10 for tenths in range(1, 100)), *range(12, 64), 128, 256, 512)
"""Those of Opacus, and three more, without which epsilon never is below 0.1."""
WHOLE_ORDERS = tuple(order for order in ORDERS if order == int(order))
"""The search for the noise is up to 30 times faster with these, and finds about 1 % more at most, unless
epsilon exceeds 20."""
EPSILON_TOLERANCE = 1e-3
"""The share of `privacy.epsilon` that the search may leave unspent."""
LOG_RANGE, LOG_TOLERANCE = 20.0, 1e-4
"""Of the search for the logarithm of a sampling rate that was not recorded."""


def sampling_rate(training: Training, num_samples: int) -> float:
    """Return the probability with which a sample is in a batch; a local epoch has each once, on average."""
    if training.local_epochs:
        return 1 / max(training.steps_per_epoch(num_samples), 1)
    return min(1.0, training.batch_size / num_samples)


def with_noise(experiment: Experiment, device: int, num_samples: int) -> Privacy:
    """Return the privacy settings of a device, with the noise and budget that `privacy.epsilon` implies.

    The noise depends only on the settings and the number of samples, so a device that resumes finds the same.
    Raises BadInput if no noise is enough.
    """
    privacy = experiment.privacy
    if not privacy.epsilon:
        return privacy
    rate = sampling_rate(experiment.training, num_samples)
    is_for_all = privacy.noise_for == "all_rounds"
    num_rounds = experiment.rounds if is_for_all else len(training_rounds(experiment, device))
    num_steps = max(1, num_rounds * experiment.training.steps_per_round(num_samples, device))
    try:
        noise = _noise_multiplier(privacy.budget, privacy.delta, rate, num_steps)
    except ValueError as error:
        raise BadInput(
            f"{privacy.budget_setting}: no noise reaches it at privacy.delta = {privacy.delta:g}; raise one "
            "of them"
        ) from error
    return privacy.model_copy(
        update={"epsilon": 0.0, "noise_multiplier": noise, "max_epsilon": privacy.budget}
    )


def plan_privacy(experiment: Experiment, device: int, num_samples: int) -> PrivacySpent:
    """Return what a device spends in a run without interruptions; raises BadInput if it gets no step."""
    if not num_samples:
        return PrivacySpent(steps=0, epsilon=0.0)
    rate = sampling_rate(experiment.training, num_samples)
    accountant = Accountant(with_noise(experiment, device, num_samples), rate)
    accountant.require_a_step(device)
    rounds = training_rounds(experiment, device)
    steps_per_round = experiment.training.steps_per_round(num_samples, device)
    steps = accountant.allowed_steps(len(rounds) * steps_per_round)
    return PrivacySpent(
        steps=steps,
        epsilon=accountant.epsilon(steps),
        ended_in_round=next(iter(rounds[steps // steps_per_round :]), None) if steps_per_round else None,
        phases=accountant.phases(steps),
    )


@lru_cache(maxsize=256)
def _noise_multiplier(epsilon: float, delta: float, rate: float, num_steps: int) -> float:
    found = opacus("accountants.utils").get_noise_multiplier(
        target_epsilon=epsilon,
        target_delta=delta,
        sample_rate=rate,
        steps=num_steps,
        epsilon_tolerance=EPSILON_TOLERANCE * epsilon,
        alphas=WHOLE_ORDERS,
    )
    return max(LEAST_NOISE, float(found))


class Accountant:
    """Epsilon and budget of a device that now draws batches at one rate, after what it has spent before."""

    def __init__(self, privacy: Privacy, rate: float, spent: PrivacySpent | None = None) -> None:
        self._privacy, self._rate = privacy, rate
        self._earlier = spent.phases if spent else ()
        if spent and spent.steps and not spent.phases:
            self._earlier = (self._equivalent_phase(spent),)

    def phases(self, num_steps: int) -> tuple[PrivacyPhase, ...]:
        """Return the earlier steps and so many further ones."""
        if not num_steps:
            return self._earlier
        noise, earlier = self._privacy.noise_multiplier, self._earlier
        if earlier and (earlier[-1].sampling_rate, earlier[-1].noise_multiplier) == (self._rate, noise):
            earlier, num_steps = earlier[:-1], earlier[-1].steps + num_steps
        return (*earlier, PrivacyPhase(sampling_rate=self._rate, noise_multiplier=noise, steps=num_steps))

    def epsilon(self, num_steps: int) -> float:
        """Return an upper bound of epsilon after so many further steps."""
        return _epsilon(self.phases(num_steps), self._privacy.delta)

    def allowed_steps(self, wanted: int) -> int:
        """Return how many of some further steps are within the budget."""
        most = self._privacy.max_epsilon
        if self.epsilon(wanted) <= most:
            return wanted
        return bisect_right(range(1, wanted + 1), most, key=self.epsilon)

    def require_a_step(self, device: int) -> None:
        """Raise BadInput if the budget does not allow a single step."""
        if not self.allowed_steps(1):
            raise BadInput(
                f"privacy.max_epsilon = {self._privacy.max_epsilon:g}: one step of device {device} has an "
                f"epsilon of {self.epsilon(1):.3g}; raise it or privacy.noise_multiplier, or lower "
                f"training.batch_size"
            )

    def _equivalent_phase(self, spent: PrivacySpent) -> PrivacyPhase:
        """Return a phase with the steps and the epsilon of a record that does not name its sampling rate.

        Epsilon grows with the rate, so a root search finds it. If a rate of 1 is too low, the noise was less.
        """

        def phase(load: float) -> PrivacyPhase:
            noise = self._privacy.noise_multiplier / max(1, load)
            return PrivacyPhase(sampling_rate=min(1, load), noise_multiplier=noise, steps=spent.steps)

        def excess(log_load: float) -> float:
            return _epsilon([phase(exp(log_load))], self._privacy.delta) - spent.epsilon

        if isclose(_epsilon([phase(self._rate)], self._privacy.delta), spent.epsilon, rel_tol=1e-9):
            return phase(self._rate)
        low, high = (-LOG_RANGE, 0.0) if excess(0) > 0 else (0.0, LOG_RANGE)
        if excess(low) >= 0 or excess(high) <= 0:
            return phase(exp(low if excess(low) >= 0 else high))
        from scipy.optimize import brentq  # slow to import, and only records of earlier releases need it

        return phase(exp(brentq(excess, low, high, xtol=LOG_TOLERANCE) + LOG_TOLERANCE))


def _epsilon(phases: Sequence[PrivacyPhase], delta: float) -> float:
    if not phases:
        return 0.0
    total = sum(one.steps * _divergences(one.sampling_rate, one.noise_multiplier) for one in phases)
    epsilon, _ = opacus("accountants.analysis.rdp").get_privacy_spent(orders=ORDERS, rdp=total, delta=delta)
    return max(0.0, float(epsilon))


@lru_cache(maxsize=256)
def _divergences(rate: float, noise_multiplier: float) -> npt.NDArray[np.float64]:
    """Return the Rényi divergence of one step for each order; those of steps add up."""
    analysis = opacus("accountants.analysis.rdp")
    found: npt.NDArray[np.float64] = analysis.compute_rdp(
        q=rate, noise_multiplier=noise_multiplier, steps=1, orders=ORDERS
    )
    return found
