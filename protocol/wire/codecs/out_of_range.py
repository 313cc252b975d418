"""Counts the finite values that a number format cannot represent.

A value is out of range if float16 clips it, if the scale of its block is not finite, or if an outlier in its
block makes the quantisation step so large that the value, and most others, are lost in rounding noise.
"""

from collections.abc import Callable

import numpy as np

from protocol.arrays import Bytes, Float32s
from protocol.wire.codecs.codec import FLOAT16_MAX, Layout

MAX_STEP = 0.25
"""Largest quantisation step that is not examined. Weights are seldom above 1, so noise of a larger step ruins
them; a relative limit would also count ordinary rounding, such as that of a bias beside a weight of 1."""
_FLOAT16_MAX_BITS, _SIGN_BIT = 0x7BFF, 0x8000


def count_out_of_range(payload: Bytes, layout: Layout, values: Callable[[], Float32s]) -> int:
    """Return how many values did not fit into a payload of one number format.

    values: returns what was encoded, shape (num_values,). It is called only if the payload gives cause.
    """
    if layout.kind == "float16":
        bits = layout.body(payload)
        is_at_limit = (
            bits.view("<i2").max() >= _FLOAT16_MAX_BITS
            or bits.view("<u2").max() >= _SIGN_BIT | _FLOAT16_MAX_BITS
        )
        if not is_at_limit:
            return 0
        magnitudes = np.abs(values())
        return int(np.count_nonzero(np.isfinite(magnitudes) & (magnitudes > FLOAT16_MAX)))
    steps = layout.quantisation_steps(payload)
    if steps is None:
        return 0
    if layout.step_margin != 1:
        steps /= layout.step_margin
    if steps.max() <= MAX_STEP:
        return 0
    blocks, steps = _blocks(np.abs(values()), layout), steps.reshape(-1, 1)
    is_diverged = ~np.isfinite(blocks).all(axis=1)  # receivers count these as `packets_not_finite`
    present = blocks > 0
    lost = np.count_nonzero(present & (blocks < steps), axis=1)
    counts = (steps[:, 0] > MAX_STEP) & (2 * lost > np.count_nonzero(present, axis=1)) & ~is_diverged
    return int(lost[counts].sum())


def _blocks(x: Float32s, layout: Layout) -> Float32s:
    """Return the numbers that share each scale as a row, padded with zeros."""
    packets = np.pad(x, (0, layout.num_packets * layout.values_per_packet - len(x)))
    padding = layout.scales_per_packet * layout.block_values - layout.values_per_packet
    return np.pad(packets.reshape(layout.num_packets, -1), ((0, 0), (0, padding))).reshape(
        -1, layout.block_values
    )
