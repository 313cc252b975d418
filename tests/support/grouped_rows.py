"""A data set whose training and test rows belong to nine users."""

import numpy as np

import hearsay


def build():
    rng = np.random.default_rng(0)
    x, groups = rng.normal(size=(400, 4)).astype("float32"), rng.integers(9, size=400)
    y = (x[:, 0] + (groups - 4) * x[:, 1] / 4 > 0).astype("int64")
    return hearsay.Dataset(x[:300], y[:300], x[300:], y[300:], groups[:300], groups[300:])
