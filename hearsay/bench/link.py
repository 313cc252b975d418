"""The link of `--link`: the rate and the delay with which every device is connected."""

import re

from coordinator.results.models import Strict
from protocol.errors import BadInput

_RATES = {"kbit": 1e3, "mbit": 1e6, "gbit": 1e9}
_DELAYS = {"us": 1e-6, "ms": 1e-3, "s": 1.0}
_NUMBER = r"\s*([0-9]+(?:\.[0-9]+)?)\s*"
_LINK = re.compile(
    rf"{_NUMBER}({'|'.join(_RATES)})(?:/s)?\s*,{_NUMBER}({'|'.join(_DELAYS)})\s*", re.IGNORECASE
)
MIN_BITS_PER_S, MAX_BITS_PER_S = 1e3, 1e12
MAX_DELAY_WALL_S = 10.0
WIRE_BYTES_PER_BYTE = (1514 + 66 / 2) / 1448
"""An Ethernet frame of 1,514 bytes carries 1,448, and TCP acknowledges every second one with 66 bytes."""


class Link(Strict):
    """A lossless network in which each device has its own host."""

    rate_bits_per_s: float
    """Of each host, in each direction; all its connections share it."""
    delay_wall_s: float
    """One way between any two hosts, which is half of a round trip."""

    def transfer_wall_s(self, num_bytes: float) -> float:
        """Return the time in which a host sends or receives so many bytes."""
        return 8 * num_bytes * WIRE_BYTES_PER_BYTE / self.rate_bits_per_s

    def __str__(self) -> str:
        return f"{self.rate_bits_per_s / 1e6:,.10g} Mbit/s and {1e3 * self.delay_wall_s:,.10g} ms one way"


def parse_link(text: str) -> Link:
    """Parse a value of `--link`; raises BadInput."""
    match = _LINK.fullmatch(text)
    if match is None:
        raise BadInput(
            f"--link {text}: expected a rate in kbit, mbit or gbit and a one-way delay in us, ms or s, "
            "such as 100mbit,40ms"
        )
    rate = float(match[1]) * _RATES[match[2].lower()]
    delay_s = float(match[3]) * _DELAYS[match[4].lower()]
    if not MIN_BITS_PER_S <= rate <= MAX_BITS_PER_S:
        raise BadInput(f"--link {text}: the rate must be from 1kbit to 1000gbit")
    if delay_s > MAX_DELAY_WALL_S:
        raise BadInput(f"--link {text}: the delay must be at most {MAX_DELAY_WALL_S:g}s")
    return Link(rate_bits_per_s=rate, delay_wall_s=delay_s)
