"""Warnings about an analog radio: its aggregation error, and the power of its senders."""

from collections.abc import Iterator

from coordinator.results.history.history import History
from protocol.experiment.experiment import Experiment
from protocol.link.quality import remedy_for_noise
from protocol.radio.analog_values import ACTIVE_NMSE, NMSE, POWER_SHARE

MAX_POWER_SHARE = 1.01
MIN_ROUNDS = 5
NUM_STANDARD_ERRORS = 4
"""A mean power must exceed its limit by this much, since a short run may have met only deep fades."""
MAX_NMSE = 1.0
"""Above this aggregation error, a received sum is worse than a sum of zeros."""
NOISY = "the aggregation error of the analog radio"


def noise_nmse(run: History) -> float:
    """Return the aggregation error, without what silent senders add to it; 0 without an analog radio."""
    errors = map(run.mean_error, (NMSE, ACTIVE_NMSE))
    return min((error for error in errors if error is not None), default=0.0)


def noise_warnings(run: History, experiment: Experiment) -> Iterator[str]:
    """Warn if the errors of the received sums exceed the sums."""
    if (nmse := noise_nmse(run)) > MAX_NMSE:
        yield f"{NOISY} exceeds the signal (NMSE {nmse:.3g}); {remedy_for_noise(experiment.radio)}"


def power_warnings(run: History) -> Iterator[str]:
    """Warn if a custom transceiver has sent with more than its mean power."""
    excess = {}
    for device, totals in enumerate(run.devices):
        shares = totals.analog.get(POWER_SHARE)
        if shares is None or shares.count < MIN_ROUNDS:
            continue
        if shares.mean - NUM_STANDARD_ERRORS * shares.standard_error > MAX_POWER_SHARE:
            excess[device] = shares.mean
    if excess:
        worst = max(excess, key=excess.__getitem__)
        yield (
            f"radio.analog.power_limit = mean: device {worst} has sent with {excess[worst]:.3g} times "
            "radio.tx_power_dbm on average; let radio.transceiver return shares with a mean of at most 1"
        )
