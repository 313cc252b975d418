"""What a policy has decided for one device, and what a frame's header tells its receivers of that."""

from collections.abc import Mapping
from math import log10
from struct import Struct
from typing import NamedTuple

MAX_VALUES, MAX_NAME_BYTES = 16, 32
"""Limits of the values that a policy adds to its decision."""
_ENTRY = Struct(f"<{MAX_NAME_BYTES}sd")
VALUES_BYTES = MAX_VALUES * _ENTRY.size
FULL_BITS = 32
MIN_POWER_DB = -300.0
"""Lower than any power of a policy, relative to any maximum."""


class Choice(NamedTuple):
    """The decision for one device in one round."""

    trains: bool
    sends: bool
    tx_power_dbm: float
    band_share: float
    """Share of `radio.bandwidth_hz`."""
    bits: int
    """Bits per parameter."""
    local_steps: int
    """0 if the device does not train."""
    cpu_hz: float | None = None
    """Processor frequency of the local steps; None in logs before format 5."""
    extra_s: float = 0.0
    extra_j: float = 0.0
    """The time and the energy that the policy adds to the round, as for sensing or flying."""

    def resting(self) -> "Choice":
        """Return the choice if the device neither trains nor sends, and so has no extra costs."""
        return self._replace(trains=False, sends=False, local_steps=0, extra_s=0.0, extra_j=0.0)


BASIC_FIELDS = Choice._fields[: Choice._fields.index("extra_s")]
"""The fields that every schedule carries, and whose names a policy's own values cannot have."""


def pack_values(values: Mapping[str, float]) -> bytes:
    """Return the values of a policy for one device, in `VALUES_BYTES` bytes."""
    entries = (_ENTRY.pack(name.encode(), value) for name, value in values.items())
    return b"".join(entries).ljust(VALUES_BYTES, b"\0")


def unpack_values(packed: bytes) -> dict[str, float]:
    """Invert `pack_values`."""
    entries = _ENTRY.iter_unpack(packed)
    return {name.rstrip(b"\0").decode(errors="replace"): value for name, value in entries if name[0]}


class Tuning(NamedTuple):
    """How a frame differs from one with the configured values."""

    power_db: float = 0.0
    """Transmit power relative to the sender's maximum."""
    band: float = 1.0
    """Bandwidth relative to that of the link."""
    bits: int = FULL_BITS
    """Bits per number that was float32."""

    @property
    def snr_db(self) -> float:
        """Change of Es/N0: the noise power grows with the bandwidth."""
        return self.power_db - 10 * log10(self.band)


UNTUNED = Tuning()
