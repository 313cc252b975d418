"""Tests whether a link loses more than the radio model predicts, or nearly everything.

All packets of a round may share one fade, in both directions, so a sample is a fade and not a packet. The
share that a link loses in a fade lies in [0, 1]. For any such distribution with a mean of at most p, the mean
q > p of n independent samples has a probability of at most exp(-n KL(q, p)), where KL is the Kullback-Leibler
divergence of two Bernoulli distributions (the Chernoff-Hoeffding bound). The significance level is divided by
the number of links (Bonferroni correction).
"""

from math import log

import numpy as np
from scipy.special import rel_entr

from protocol.arrays import Bools, Floats
from protocol.experiment.sections.radio import Radio

SIGNIFICANCE = 0.05
"""Upper bound on the probability that any link of a healthy run fails the test."""
MIN_SHARE = 0.01
"""A link that loses less is never bad."""
DEAD_SHARE = 0.95
"""A link that loses this much is bad even if the model predicts it."""
MIN_DEAD_ROUNDS = 3
"""Rounds that a link must have been used for that, since one deep fade can take a whole frame."""
MIN_EXPECTED = 0.001
"""Floor of the expectation, so that a single loss on a lossless link proves nothing."""


def find_bad_links(
    radio: Radio, *, loss: Floats, missing: Floats, planned: Floats, rounds: Floats, air_s: float
) -> Bools:
    """Return which links lose more packets or miss more frames than chance explains, or nearly all.

    loss, missing: shares of each link in both directions together; NaN if it carried nothing.
    planned: expected packet loss of one attempt in each direction, shape (links, 2); NaN if unknown.
    rounds: number of rounds in which each link was used. air_s: simulated time of the run so far.
    """
    # With symmetric losses a packet counts as lost if either direction fails. A shared fade makes both
    # fail together, and retransmissions recover packets, so independent failures are an upper bound.
    expected = 1 - (1 - planned).prod(axis=1) if radio.symmetric else planned.max(axis=1)
    if np.isfinite(loss).any():
        # The plan has no collisions, so with random access a link must also stand out from the others.
        is_unplanned = np.isnan(expected) | has_collisions(radio)
        expected = np.where(is_unplanned, np.fmax(expected, np.nanmedian(loss)), expected)
    fades = rounds
    if radio.fading != "none":
        fades = np.ceil(rounds / radio.coherence_rounds)
        if np.isfinite(radio.doppler_hz):  # fades that are 1 / doppler_hz apart are nearly independent
            fades = np.minimum(fades, max(air_s * radio.doppler_hz, 1))
    needed = log(max(len(loss), 1) / SIGNIFICANCE)
    has_losses = fades * _divergence(loss, expected) > needed
    is_dead: Bools = (loss >= DEAD_SHARE) & (rounds >= MIN_DEAD_ROUNDS)
    return is_dead | has_losses | (rounds * _divergence(missing, np.zeros_like(missing)) > needed)


def has_collisions(radio: Radio) -> bool:
    """Return whether packets can collide, which the planned loss of a link does not include."""
    return radio.access in ("aloha", "csma")


def _divergence(share: Floats, expected: Floats) -> Floats:
    """Return KL(share, expected) where a share is relevant and exceeds its expectation, else 0."""
    expected = np.maximum(expected, MIN_EXPECTED)
    is_high = (share > expected) & (share >= MIN_SHARE)
    return np.where(is_high, rel_entr(share, expected) + rel_entr(1 - share, 1 - expected), 0)
