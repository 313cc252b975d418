"""Custom digital channels, and a policy that varies their senders."""

import numpy as np

from hearsay import Decision, LinkQuality

CHANNELS = __name__
calls = []


def vary(state):
    draws = state.rng.random((3, state.num_devices))
    band = state.min_band_share + (1 - state.min_band_share) * draws[2]
    return Decision(sends=draws[0] < 0.8, tx_power_dbm=10 * draws[1], band_share=band)


def same(channel):
    return LinkQuality(sinr_db=10 * np.log10(channel.snr))


def collide(state):
    received_w = state.tx_power_w * state.gains[:, 0]
    return LinkQuality(sinr_db=10 * np.log10(received_w / (state.noise_w + received_w.sum() - received_w)))


def given(state, field, value):
    return LinkQuality(**{field: value})


def drifting(state):
    state.memory["sum"] = state.memory.get("sum", 0) + state.rng.random() + 0.1 * state.sends
    return LinkQuality(packet_loss=state.memory["sum"] % 1)


def counting(state):
    calls.append(state.round)
    return LinkQuality(packet_loss=1 / len(calls))


def unseeded(state):
    return LinkQuality(packet_loss=np.random.default_rng().random())


def bare(state):
    return state.snr
