"""Why a battery reserves more energy than a round really costs, and whether that has made devices rest."""

import numpy as np

from protocol.arrays import Bools, Floats
from protocol.experiment.experiment import Experiment
from protocol.experiment.sized import has_irregular_messages

MARGIN = 1.5
"""A resting device must have held this multiple of its real cost, or the reserve may not be to blame."""


def worst_cases(experiment: Experiment, *, is_private: bool = False) -> list[str]:
    """Name each cost that a battery cannot know before a round, and for which it reserves the maximum.

    is_private: whether the policy reads private values.
    """
    radio = experiment.radio
    is_adaptive = radio.kind == "digital" and radio.rate == "adaptive"
    gossips = experiment.aggregation.kind == "gossip" and radio.kind != "ideal"
    pays_for_waiting = experiment.device.rx_power_w or experiment.device.idle_power_w
    cases = {
        f"all transmissions of radio.max_attempts = {radio.attempts}": radio.attempts > 1,
        "the lowest rate, since radio.coherence_packets lets it change within a round": (
            is_adaptive and radio.coherence_packets
        ),
        "the lowest rate of its neighbours, since the policy reads private values": (
            is_adaptive and gossips and pays_for_waiting and is_private
        ),
        "every message, with its declared length": (
            radio.kind != "ideal" and has_irregular_messages(experiment)
        ),
        "receiving from neighbours that may rest": gossips and experiment.device.rx_power_w > 0,
        "a frame for every neighbour with radio.cast = unicast": gossips and radio.cast == "unicast",
        "the peak power of the analog radio": radio.kind == "analog",
    }
    return [case for case, holds in cases.items() if holds]


class ReserveWatch:
    """Compares what resting devices held with what their other rounds cost, both as shares of the reserve.

    Shares keep a deep fade, whose price is known and real, from looking like a reserve that is too high.
    """

    def __init__(self, num_devices: int) -> None:
        self._reserved_j = np.full(num_devices, np.nan)
        self._spent_j = np.full(num_devices, np.nan)
        self._most_used = np.full(num_devices, np.nan)
        self._most_held = np.full(num_devices, np.nan)

    def observe(self, levels_j: Floats, needed_j: Floats, spent_j: Floats, rests: Bools) -> bool:
        """Take the start of a round, and return whether only the reserve has ever made a device rest.

        Args:
            levels_j: The charge of each battery.
            needed_j: The reserve of each device; NaN for one that does not want to take part.
            spent_j: The energy that each has spent in all earlier rounds.
            rests: Whether it rests, since its battery lacks the reserve.
        """
        paid_j = np.where(spent_j > self._spent_j, spent_j - self._spent_j, np.nan)
        with np.errstate(divide="ignore", invalid="ignore"):
            self._most_used = np.fmax(self._most_used, paid_j / self._reserved_j)
            self._most_held = np.fmax(self._most_held, np.where(rests, levels_j / needed_j, np.nan))
        self._reserved_j = np.where(rests, np.nan, needed_j)
        self._spent_j = spent_j
        return bool((self._most_held > MARGIN * self._most_used).any())
