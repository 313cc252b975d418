"""A channel whose attenuation is a random walk, which it keeps in its memory."""

import numpy as np

import hearsay


def drift(state):
    loss_db = state.memory.get("loss_db", 0.0) + state.rng.uniform(0.5, 1.5)
    state.memory["loss_db"] = loss_db
    return hearsay.LinkQuality(sinr_db=np.full(state.num_devices, 13.5 - loss_db))
