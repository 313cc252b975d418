"""Links on which packets arrive in both directions with a given probability."""

import numpy as np
from scipy.optimize import brentq

import hearsay
from hearsay.papers.curves import Floats
from hearsay.settings import Settings
from protocol.link.channel import frame_layout
from protocol.radio.link_budget import packet_loss_probability
from protocol.theory.fading_distributions import equally_likely_gains

P_AXIS = "p, probability that a packet arrives in both directions"
CLEAN_DB = 60.0
"""Mean SNR of links with next to no losses."""
_LOWEST_DB = -30.0
_MANY_VALUES = 100_000  # enough for a full first packet


def equal_weights(num_devices: int) -> Floats:
    """Return the mixing matrix of a complete graph, which gives all devices the mean."""
    return np.full((num_devices, num_devices), 1 / num_devices)


def mixing_weights(run: hearsay.Run) -> Floats:
    """Return the mixing matrix of a run; the weights of each device add up to 1."""
    W = np.zeros((run.experiment.devices,) * 2)
    for edge in run.history.started.edges:
        a, b = edge.devices
        W[a, b] = W[b, a] = edge.weight
    np.fill_diagonal(W, 1 - W.sum(axis=1))
    return W


def with_success(experiment: hearsay.Experiment, success: float) -> Settings:
    """Return the setting with which a full packet arrives in both directions with a probability.

    A bit error rate, unlike `radio.packet_loss`, draws the same errors as a link with an SNR and no fading.
    """
    return {"radio.ber": 1 - success ** (1 / (2 * _packet_bits(experiment)))}


def _packet_bits(experiment: hearsay.Experiment) -> int:
    return int(frame_layout(experiment, _MANY_VALUES).packet_bits[0])


def joint_success(experiment: hearsay.Experiment, snr_db: float) -> float:
    """Return the probability that a packet arrives in both directions: E[(1 - loss(g))^2] over the fade g.

    Both directions have the same fade, and independent noise. This is the success probability of a link with
    symmetric losses.
    """
    radio = experiment.radio
    bits = _packet_bits(experiment)
    snr = 10 ** (snr_db / 10) * equally_likely_gains(radio.fade)
    return float(np.mean((1 - packet_loss_probability(radio, radio.modulation, snr, bits)) ** 2))


def snr_db_for(experiment: hearsay.Experiment, success: float) -> float:
    """Return the mean SNR [dB] of a fading link for a joint success probability in (0, 1]."""
    assert 0 < success <= 1
    if success == 1:
        return CLEAN_DB
    found: float = brentq(
        lambda snr_db: joint_success(experiment, snr_db) - success, _LOWEST_DB, CLEAN_DB, xtol=1e-6
    )
    return round(found, 4)


def arm_name(line: str, p: float) -> str:
    """Return the name of a line's arm at p."""
    return f"{line}, p = {p:g}" if line else f"p = {p:g}"
