"""Frames whose float32 numbers a policy has cut to fewer bits.

A packet keeps its numbers and gets shorter. On the air it has b bits for each number, its largest magnitude s
as float32, and its scalars and CRC as before. Between processes the rounded numbers stay float32.

The 2^b levels lie evenly from -s to s. Rounding is stochastic, so it is unbiased, and its variance is at most
a quarter of the squared step 2 s / (2^b - 1).
"""

from dataclasses import dataclass, field
from functools import cached_property, lru_cache

import numpy as np

from protocol.arrays import Float32s, Int64s
from protocol.wire.choice import FULL_BITS
from protocol.wire.codecs.codec import Layout
from protocol.wire.codecs.split import SplitLayout

SCALE_BITS = 32


@dataclass(frozen=True)
class _RoundedLayout(Layout):
    bits: int = field(kw_only=True)

    @cached_property
    def content_bits(self) -> int:
        """Bits of the rounded numbers and the scalars."""
        num_scalars = self.num_packets * self.scalars_per_packet
        return (self.num_values - num_scalars) * self.bits + num_scalars * FULL_BITS

    @cached_property
    def packet_bits(self) -> Int64s:
        """Bits on the air of each packet, in whole bytes, and never more than with float32."""
        numbers = self.values_of_each() - self.scalars_per_packet
        others = FULL_BITS * (self.scalars_per_packet + self.checked)
        shorter: Int64s = np.minimum(-(-numbers * self.bits // 8) * 8 + SCALE_BITS, numbers * FULL_BITS)
        return shorter + others


def on_air(layout: Layout, bits: int) -> Layout:
    """Return a layout with the packet sizes of so many bits per number; running statistics stay float32."""
    return layout if bits == FULL_BITS else _shortened(layout, bits)


@lru_cache(maxsize=64)
def _shortened(layout: Layout, bits: int) -> Layout:
    if isinstance(layout, SplitLayout):
        return SplitLayout.of(_shortened(layout.parameters, bits), layout.statistics)
    return _RoundedLayout(
        layout.kind,
        layout.num_values,
        layout.packet_bytes,
        layout.checked,
        scalars_per_packet=layout.scalars_per_packet,
        bits=bits,
    )


def round_to_bits(x: Float32s, layout: Layout, bits: int, rng: np.random.Generator) -> Float32s:
    """Return x, shape (num_values,), as receivers decode it; a packet that is not finite becomes NaN."""
    coded, rounded = layout.coded, x.copy()
    numbers = coded.without_scalars(x[: coded.num_values])
    starts = np.arange(0, coded.num_values, coded.values_per_packet)
    peaks = np.maximum.reduceat(np.abs(numbers), starts).astype(np.float64).repeat(coded.values_of_each())
    steps = 2 * np.where(peaks == 0, 1, peaks) / (2**bits - 1)
    with np.errstate(invalid="ignore"):
        levels = np.minimum(np.floor((numbers + peaks) / steps + rng.random(len(numbers))), 2**bits - 1)
        rounded[: coded.num_values] = levels * steps - peaks
    rounded[coded.scalar_places] = x[coded.scalar_places]
    return rounded
