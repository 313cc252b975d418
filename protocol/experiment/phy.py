"""Section `radio.phy` of an experiment: the packets of a real radio. docs/profiles.md has the equations."""

from typing import Annotated, Literal

from pydantic import Field

from protocol.experiment.section import Section

OFDM_CODE_RATES = (1 / 2, 2 / 3, 3 / 4)
CODE_RATE_TOLERANCE = 0.005
"""A file may write 2/3 as 0.67."""


class PhySection(Section):
    """Packets of a real radio; `radio.profile` sets all of these keys."""

    kind: Literal["textbook", "oqpsk", "gfsk", "ofdm", "chirp"] = "textbook"
    """Physical layer, which decides the bit rate and the error curve. `textbook`: `radio.modulation` without
    preambles and gaps. `oqpsk`: IEEE 802.15.4. `gfsk`: Bluetooth LE. `ofdm`: IEEE 802.11a. `chirp`: LoRa."""
    preamble_symbols: Annotated[float, Field(ge=0, le=1e5)] = 0.0
    """Symbols before the bytes of each packet, for synchronisation and the length."""
    header_bytes: Annotated[int, Field(ge=0, le=1000)] = 0
    """Bytes that the radio adds to the payload of each packet: addresses, and its own checksum."""
    max_payload_bytes: Annotated[int, Field(ge=1, le=65_536)] = 65_536
    """Largest payload of a packet; more bytes are sent in several fragments, each a packet on the air."""
    gap_s: Annotated[float, Field(ge=0, le=10)] = 0.0
    """Pause after each packet, in which both radios stay on."""
    spreading_factor: Annotated[int, Field(ge=7, le=12)] = 7
    """With `chirp`: bits of a symbol, which lasts for 2^spreading_factor / `radio.bandwidth_hz` seconds."""


def ofdm_code_rate(code_rate: float) -> float | None:
    """Return the rate of the convolutional code that a setting means; None if there is no such code."""
    return next((rate for rate in OFDM_CODE_RATES if abs(rate - code_rate) < CODE_RATE_TOLERANCE), None)
