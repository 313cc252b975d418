"""The sizes of the frames that a device has sent, from which a run judges their overhead."""

from collections.abc import Iterable
from typing import NamedTuple, Self


class SentSizes(NamedTuple):
    """Sums over digital transmissions, without retransmissions."""

    frames: int = 0
    packets: int = 0
    values: int = 0
    max_values: int = 0
    """The values if each message had its declared length."""
    bits: int = 0
    content_bits: int = 0
    """The bits without checksums, scales and padding."""

    @classmethod
    def sum(cls, parts: Iterable[Self | None]) -> Self:
        """Return the sizes of several transmissions, rounds or devices."""
        return cls(*map(sum, zip(*filter(None, parts), strict=True)))
