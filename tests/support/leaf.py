"""A small data set in the format of LEAF."""

import json

import numpy as np

SIZES = [1, 3, 20, 24, 40, 60, 9, 9, 9, 9, 9, 9]
"""The number of rows of each user."""


def write_leaf(folder, splits=("train", "test"), sample=lambda rng: rng.normal(size=4).tolist()):
    rng = np.random.default_rng(1)
    for split in splits:
        users = {
            f"u{k:02}": {"x": [sample(rng) for _ in range(size)], "y": [row % 2 for row in range(size)]}
            for k, size in enumerate(SIZES)
        }
        (folder / split).mkdir(parents=True)
        (folder / split / "all.json").write_text(json.dumps({"users": list(users), "user_data": users}))
