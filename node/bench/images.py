"""The data of the benchmark's image models, which needs no download."""

import numpy as np

from protocol.dataset import Dataset

SHAPE = (3, 32, 32)
NUM_CLASSES = 10


def random_images(num_samples: int) -> Dataset:
    """Return random images of the size of CIFAR-10, with random labels and one test image."""
    x = np.random.default_rng(0).random((num_samples + 1, *SHAPE), dtype=np.float32)
    y = np.arange(num_samples + 1) % NUM_CLASSES
    return Dataset(x[1:], y[1:], x[:1], y[:1])
