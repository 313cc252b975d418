"""The quality of a link in one round, where it depends on what other devices send."""

from collections.abc import Sequence
from math import fsum, isnan, log10, nan
from typing import NamedTuple

import numpy as np

from protocol.arrays import Floats
from protocol.experiment.sections.radio import Radio

MAX_SINR_DB = 300.0
"""Higher values of a channel function count as this one, unless they make a link free."""


class Quality(NamedTuple):
    """How a directed link differs from the planned one in a round; a value that is not given is NaN."""

    gain_db: float = 0.0
    """The rise of its SINR because other devices send with less than their full power."""
    sinr_db: float = nan
    ber: float = nan
    packet_loss: float = nan

    def sinr(self, planned: Floats) -> Floats:
        """Return the linear SINR of packets, given that of the built-in channel with full interference."""
        if isnan(self.sinr_db):
            return planned * 10 ** (self.gain_db / 10)
        return np.full_like(planned, 10 ** (self.sinr_db / 10))

    def error_model(self, radio: Radio) -> Radio:
        """Return the settings from which errors follow: those of the run, or a copy with the given rate."""
        if not isnan(self.ber):
            return radio.model_copy(update={"snr": "none", "ber": self.ber})
        if not isnan(self.packet_loss):
            return radio.model_copy(update={"snr": "none", "packet_loss": self.packet_loss})
        return radio


PLANNED = Quality()


def interference_relief_db(
    interferers: Sequence[tuple[int, float]], powers: Floats, bands: Floats, sender: int
) -> float:
    """Return by how much a link's SINR exceeds that with all interferers at full power.

    Bands that are used at the same time lie within each other, so a wider signal interferes only in part.

    Args:
        interferers: The devices that share the sender's slot, each with its interference-to-noise ratio at
            the receiver, for full power and the default band.
        powers: The power of each device relative to its maximum; 0 for a silent one.
        bands: The bandwidth of each device relative to the default.
        sender: The sender of the link.
    """
    planned = fsum(ratio for _, ratio in interferers)
    real = fsum(ratio * powers[other] / max(bands[other], bands[sender]) for other, ratio in interferers)
    return 10 * log10((1 + planned) / (1 + real))


def interference_matters(radio: Radio, noise_rise_db: float) -> bool:
    """Say whether a worst case is worth a warning; with `avoid`, the default margin is not."""
    return noise_rise_db > (0.1 if radio.interference == "add" else Radio().interference_margin_db + 1e-6)


def worst_case_warning(radio: Radio, cause: str) -> str:
    """Return the warning that interference does not follow what is really sent."""
    return (
        f"radio.interference = {radio.interference}: with {cause}, a receiver cannot know what others send, "
        f"so all interfere at full power, and losses may be too high; {remedy_for_interference(radio)}"
    )


def remedy_for_noise(radio: Radio) -> str:
    """Return how to make links stronger, which depends on the source of their SNR."""
    return {
        "geometry": "raise radio.tx_power_dbm",
        "given": "raise radio.snr_db",
        "matrix": "raise the SNR in radio.snr_file",
        "trace": "raise their SNR",
        "none": "lower radio.packet_loss or radio.ber",
    }[radio.snr]


def remedy_for_interference(radio: Radio) -> str:
    """Return how to keep devices that disturb each other out of one slot."""
    if radio.interference == "add":
        return "set radio.interference = avoid"
    return "lower radio.interference_margin_db"
