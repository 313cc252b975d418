"""The compressor of SparseLoCo as a plain loop."""

from fractions import Fraction
from math import ceil

import numpy as np
import torch


def sparse_signs(x, block_values, share):
    q = np.zeros_like(x)
    for start in range(0, len(x), block_values):
        block = x[start : start + block_values]
        largest = np.argsort(-np.abs(block), kind="stable")[: ceil(len(block) * Fraction(str(share)))]
        if len(largest := largest[block[largest] != 0]):
            scale = torch.tensor(np.abs(block[largest]).mean(dtype=float)).bfloat16().item()
            q[start + largest] = np.sign(block[largest]) * scale
    return q
